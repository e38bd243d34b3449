"""`Channel` requests for addresses, routes, neighbour entries and forwarding entries. Pure."""

import errno
import struct

from agent.network.netlink.attribute_types import (
    FRA_PRIORITY,
    FRA_SRC,
    IFA_ADDRESS,
    IFA_BROADCAST,
    IFA_CACHEINFO,
    IFA_LOCAL,
    NDA_DST,
    NDA_LLADDR,
    RTA_DST,
    RTA_GATEWAY,
    RTA_METRICS,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_PRIORITY,
    RTAX_MTU,
)
from agent.network.netlink.channel import CREATE, REPLACE, Request, attribute, nested, u32
from agent.network.netlink.rtnetlink_format import (
    ADDRESS,
    AF_BRIDGE,
    AF_INET,
    AF_INET6,
    DELADDR,
    DELNEIGH,
    DELROUTE,
    LOCAL_TABLE,
    MAIN_TABLE,
    MASTER,
    NEIGHBOUR,
    NEWADDR,
    NEWNEIGH,
    NEWROUTE,
    NEWRULE,
    PERMANENT,
    ROUTE,
    SELF,
    STATIC,
    UNREACHABLE,
    mac_bytes,
    packed_address,
)

_PROTOCOL_STATIC = 4  # RTPROT_STATIC
_UNIVERSE = 0  # RT_SCOPE_UNIVERSE
_HOST_SCOPE = 254  # RT_SCOPE_HOST
_UNICAST = 1  # RTN_UNICAST
_LOCAL = 2  # RTN_LOCAL
_ONLINK = 4  # RTNH_F_ONLINK
_NO_DETECTION = 0x2  # IFA_F_NODAD
_TO_TABLE = 1  # FR_ACT_TO_TBL

_REPLY_TABLE = 229
_BEFORE_MAIN = 32765
"""The priority of a rule that comes just before the rule of the main table."""
_REPLY_METRIC = 2048
"""A kernel without policy routing has one table, whose default route must stay first."""
_FOREVER = 0xFFFFFFFF


def new_address(index: int, address: str, *, deprecated: bool = False) -> Request:
    """Add an address with prefix length; the kernel adds the route to its subnet.

    IPv6 addresses skip duplicate address detection, since no other host has them. The kernel
    avoids a `deprecated` one as the source of new connections.
    """
    family, packed, length = _subnet(address)
    flags = _NO_DETECTION if family == AF_INET6 else 0
    body = ADDRESS.pack(family, length, flags, 0, index)
    body += attribute(IFA_LOCAL, packed) + attribute(IFA_ADDRESS, packed)
    if family == AF_INET:
        hosts = (1 << (32 - length)) - 1
        broadcast = (int.from_bytes(packed, "big") | hosts).to_bytes(4, "big")
        body += attribute(IFA_BROADCAST, broadcast)
    if deprecated:
        body += attribute(IFA_CACHEINFO, struct.pack("=4I", 0, _FOREVER, 0, 0))
    return Request(f"add address {address}", NEWADDR, CREATE | REPLACE, body)


def delete_address(index: int, address: str) -> Request:
    """Remove an address if it exists."""
    family, packed, length = _subnet(address)
    body = ADDRESS.pack(family, length, 0, 0, index) + attribute(IFA_LOCAL, packed)
    return Request(
        f"delete address {address}", DELADDR, 0, body, (errno.EADDRNOTAVAIL, errno.ENODEV)
    )


def default_route(index: int, gateway: str, mtu: int = 0) -> Request:
    """Set a container's default route; gateway 0.0.0.0 or :: means directly over the link."""
    family, packed = packed_address(gateway)
    body = _route(family, 0) + u32(RTA_OIF, index)
    if any(packed):
        body += attribute(RTA_GATEWAY, packed)
    if mtu:
        body += nested(RTA_METRICS, u32(RTAX_MTU, mtu))
    return Request(f"add default route by {gateway}", NEWROUTE, CREATE | REPLACE, body)


def reply_route(index: int, gateway: str, source: str) -> tuple[Request, Request]:
    """Send all packets from an address through a gateway, by a rule and a table of its own.

    A kernel without policy routing keeps using the main table.
    """
    family, packed = packed_address(source)
    route = ROUTE.pack(family, 0, 0, 0, _REPLY_TABLE, _PROTOCOL_STATIC, _UNIVERSE, _UNICAST, 0)
    route += (
        u32(RTA_OIF, index)
        + attribute(RTA_GATEWAY, packed_address(gateway)[1])
        + u32(RTA_PRIORITY, _REPLY_METRIC)
    )
    rule = ROUTE.pack(family, 0, len(packed) * 8, 0, _REPLY_TABLE, 0, 0, _TO_TABLE, 0)
    rule += attribute(FRA_SRC, packed) + u32(FRA_PRIORITY, _BEFORE_MAIN)
    harmless = (errno.EEXIST, errno.EOPNOTSUPP, errno.EAFNOSUPPORT)
    return (
        Request(f"add route for replies by {gateway}", NEWROUTE, CREATE | REPLACE, route),
        Request(f"add rule for replies from {source}", NEWRULE, CREATE, rule, harmless),
    )


def new_route(index: int, subnet: str, via: str, source: str) -> Request:
    """Add a route through a gateway, which may be outside of the link's own subnets."""
    family, packed, length = _subnet(subnet)
    body = _route(family, length, _ONLINK) + attribute(RTA_DST, packed) + u32(RTA_OIF, index)
    body += attribute(RTA_GATEWAY, packed_address(via)[1]) + attribute(
        RTA_PREFSRC, packed_address(source)[1]
    )
    return Request(f"add route to {subnet}", NEWROUTE, CREATE | REPLACE, body)


def new_link_route(index: int, subnet: str) -> Request:
    """Add a route to a subnet directly over a link, without a gateway."""
    family, packed, length = _subnet(subnet)
    body = _route(family, length) + attribute(RTA_DST, packed) + u32(RTA_OIF, index)
    return Request(f"add route to {subnet}", NEWROUTE, CREATE | REPLACE, body)


def new_local_route(index: int, address: str) -> Request:
    """Accept packets and answer ARP for an IPv4 address that no interface lists."""
    family, packed = packed_address(address)
    kind = (LOCAL_TABLE, _PROTOCOL_STATIC, _HOST_SCOPE, _LOCAL)
    body = (
        ROUTE.pack(family, 32, 0, 0, *kind, 0)
        + attribute(RTA_DST, packed)
        + u32(RTA_OIF, index)
    )
    return Request(f"add local route to {address}", NEWROUTE, CREATE | REPLACE, body)


def delete_route(index: int, subnet: str) -> Request:
    """Remove the route to a subnet over this link if it exists."""
    family, packed, length = _subnet(subnet)
    body = _route(family, length) + attribute(RTA_DST, packed) + u32(RTA_OIF, index)
    return Request(f"delete route to {subnet}", DELROUTE, 0, body, (errno.ESRCH, errno.ENODEV))


def new_unreachable_route(subnet: str, metric: int) -> Request:
    """Keep packets to a subnet off the default route while its device is missing."""
    body = _unreachable(subnet, metric)
    return Request(f"add unreachable route to {subnet}", NEWROUTE, CREATE | REPLACE, body)


def delete_unreachable_route(subnet: str, metric: int) -> Request:
    """Remove the route of `new_unreachable_route` if it exists."""
    body = _unreachable(subnet, metric)
    return Request(f"delete unreachable route to {subnet}", DELROUTE, 0, body, (errno.ESRCH,))


def _unreachable(subnet: str, metric: int) -> bytes:
    family, packed, length = _subnet(subnet)
    header = _route(family, length, kind=UNREACHABLE)
    return header + attribute(RTA_DST, packed) + u32(RTA_PRIORITY, metric)


def new_neighbour(index: int, address: str, mac: str) -> Request:
    """Add a permanent neighbour entry, so that the kernel sends no ARP or NDP request."""
    family, packed = packed_address(address)
    body = NEIGHBOUR.pack(family, index, PERMANENT, 0, 0)
    body += attribute(NDA_DST, packed) + attribute(NDA_LLADDR, mac_bytes(mac))
    return Request(f"add neighbour {address}", NEWNEIGH, CREATE | REPLACE, body)


def delete_neighbour(index: int, address: str) -> Request:
    """Remove a neighbour entry if it exists."""
    family, packed = packed_address(address)
    body = NEIGHBOUR.pack(family, index, 0, 0, 0) + attribute(NDA_DST, packed)
    return Request(
        f"delete neighbour {address}", DELNEIGH, 0, body, (errno.ENOENT, errno.ENODEV)
    )


def new_forwarding(index: int, mac: str, underlay: str) -> Request:
    """Add a forwarding entry to the host `underlay`, or if "" to the bridge port."""
    state, flags = (PERMANENT, SELF) if underlay else (STATIC, MASTER)
    body = NEIGHBOUR.pack(AF_BRIDGE, index, state, flags, 0) + attribute(
        NDA_LLADDR, mac_bytes(mac)
    )
    if underlay:
        body += attribute(NDA_DST, packed_address(underlay)[1])
    return Request(
        f"forward {mac} to {underlay or 'the port'}", NEWNEIGH, CREATE | REPLACE, body
    )


def delete_forwarding(index: int, mac: str, underlay: str) -> Request:
    """Remove a forwarding entry if it exists."""
    flags = SELF if underlay else MASTER
    body = NEIGHBOUR.pack(AF_BRIDGE, index, 0, flags, 0) + attribute(NDA_LLADDR, mac_bytes(mac))
    return Request(f"forget {mac}", DELNEIGH, 0, body, (errno.ENOENT, errno.ENODEV))


def _subnet(text: str) -> tuple[int, bytes, int]:
    address, _, length = text.partition("/")
    return *packed_address(address), int(length)


def _route(family: int, length: int, flags: int = 0, kind: int = _UNICAST) -> bytes:
    return ROUTE.pack(
        family, length, 0, 0, MAIN_TABLE, _PROTOCOL_STATIC, _UNIVERSE, kind, flags
    )
