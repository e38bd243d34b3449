"""The types of rtnetlink attributes, under the names that the kernel's headers give them."""

# Attributes of a link (`linux/if_link.h`).
IFLA_ADDRESS = 1
IFLA_IFNAME = 3
IFLA_MTU = 4
IFLA_LINK = 5
IFLA_MASTER = 10
IFLA_LINKINFO = 18
IFLA_IFALIAS = 20
IFLA_AF_SPEC = 26
IFLA_NET_NS_FD = 28
IFLA_EXT_MASK = 29

# Inside `IFLA_LINKINFO`.
IFLA_INFO_KIND = 1
IFLA_INFO_DATA = 2
IFLA_INFO_SLAVE_KIND = 4
IFLA_INFO_SLAVE_DATA = 5

# Inside `IFLA_INFO_DATA`, by the kind of link.
IFLA_BR_MCAST_SNOOPING = 23
IFLA_BR_NF_CALL_IPTABLES = 36
IFLA_BR_NF_CALL_IP6TABLES = 37
IFLA_VXLAN_ID = 1
IFLA_VXLAN_LOCAL = 4
IFLA_VXLAN_LEARNING = 7
IFLA_VXLAN_PROXY = 11
IFLA_VXLAN_PORT = 15
IFLA_VLAN_ID = 1
IFLA_MACVLAN_MODE = 1
IFLA_IPVLAN_MODE = 1
IFLA_IPVLAN_FLAGS = 2
VETH_INFO_PEER = 1

# Inside `IFLA_INFO_SLAVE_DATA` of a bridge's port. The mode is the hairpin mode.
IFLA_BRPORT_MODE = 4
IFLA_BRPORT_LEARNING = 8
IFLA_BRPORT_UNICAST_FLOOD = 9
IFLA_BRPORT_ISOLATED = 33

# Inside `IFLA_AF_SPEC`, below `AF_INET6`.
IFLA_INET6_ADDR_GEN_MODE = 8

# Attributes of an address (`linux/if_addr.h`).
IFA_ADDRESS = 1
IFA_LOCAL = 2
IFA_BROADCAST = 4
IFA_CACHEINFO = 6

# Attributes of a route (`linux/rtnetlink.h`).
RTA_DST = 1
RTA_OIF = 4
RTA_GATEWAY = 5
RTA_PRIORITY = 6
RTA_PREFSRC = 7
RTA_METRICS = 8

# Inside `RTA_METRICS`.
RTAX_MTU = 2

# Attributes of a routing rule (`linux/fib_rules.h`).
FRA_SRC = 2
FRA_PRIORITY = 6

# Attributes of a neighbour or forwarding entry (`linux/neighbour.h`).
NDA_DST = 1
NDA_LLADDR = 2
NDA_IFINDEX = 8
