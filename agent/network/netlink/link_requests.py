"""`Channel` requests to manage links: bridge, VXLAN, veth, VLAN, macvlan, ipvlan. Pure."""

import errno
import socket
import struct
from collections.abc import Mapping

import msgspec

from agent.network.link_plan import Bridge, PortFlags, Vxlan
from agent.network.local_networks import Vlan
from agent.network.netlink.attribute_types import (
    IFLA_ADDRESS,
    IFLA_AF_SPEC,
    IFLA_BR_MCAST_SNOOPING,
    IFLA_BR_NF_CALL_IP6TABLES,
    IFLA_BR_NF_CALL_IPTABLES,
    IFLA_BRPORT_ISOLATED,
    IFLA_BRPORT_LEARNING,
    IFLA_BRPORT_MODE,
    IFLA_BRPORT_UNICAST_FLOOD,
    IFLA_IFALIAS,
    IFLA_IFNAME,
    IFLA_INET6_ADDR_GEN_MODE,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA,
    IFLA_INFO_SLAVE_KIND,
    IFLA_IPVLAN_FLAGS,
    IFLA_IPVLAN_MODE,
    IFLA_LINK,
    IFLA_LINKINFO,
    IFLA_MACVLAN_MODE,
    IFLA_MASTER,
    IFLA_MTU,
    IFLA_NET_NS_FD,
    IFLA_VLAN_ID,
    IFLA_VXLAN_ID,
    IFLA_VXLAN_LEARNING,
    IFLA_VXLAN_LOCAL,
    IFLA_VXLAN_PORT,
    IFLA_VXLAN_PROXY,
    VETH_INFO_PEER,
)
from agent.network.netlink.channel import CREATE, EXCL, Request, attribute, nested, text, u32
from agent.network.netlink.rtnetlink import Link
from agent.network.netlink.rtnetlink_format import (
    AF_INET6,
    DELLINK,
    NEWLINK,
    UP,
    link_header,
    mac_bytes,
)


def new_bridge(bridge: Bridge) -> Request:
    """Create a bridge without multicast snooping, which loses multicast on idle bridges."""
    filtered = b"\1" if bridge.filtered else b"\0"
    data = nested(
        IFLA_INFO_DATA,
        attribute(IFLA_BR_MCAST_SNOOPING, b"\0"),
        attribute(IFLA_BR_NF_CALL_IPTABLES, filtered),
        attribute(IFLA_BR_NF_CALL_IP6TABLES, filtered),
    )
    body = link_header() + text(IFLA_IFNAME, bridge.name) + u32(IFLA_MTU, bridge.mtu)
    body += attribute(IFLA_ADDRESS, mac_bytes(bridge.mac)) + nested(
        IFLA_LINKINFO, text(IFLA_INFO_KIND, "bridge"), data
    )
    return Request(f"create bridge {bridge.name}", NEWLINK, CREATE | EXCL, body)


def set_bridge_netfilter(name: str, *, filtered: bool) -> Request:
    """Set whether bridged frames pass through the host's firewall rules."""
    value = b"\1" if filtered else b"\0"
    data = nested(
        IFLA_INFO_DATA,
        attribute(IFLA_BR_NF_CALL_IPTABLES, value),
        attribute(IFLA_BR_NF_CALL_IP6TABLES, value),
    )
    body = (
        link_header()
        + text(IFLA_IFNAME, name)
        + nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "bridge"), data)
    )
    return Request(f"set filtering of {name}", NEWLINK, 0, body)


def new_vxlan(vxlan: Vxlan) -> Request:
    """Create a VXLAN device that does not learn addresses from traffic."""
    local = attribute(IFLA_VXLAN_LOCAL, socket.inet_aton(vxlan.local)) if vxlan.local else b""
    data = nested(
        IFLA_INFO_DATA,
        u32(IFLA_VXLAN_ID, vxlan.vni) + local,
        attribute(IFLA_VXLAN_LEARNING, b"\0"),
        attribute(IFLA_VXLAN_PROXY, b"\1" if vxlan.proxy else b"\0"),
        attribute(IFLA_VXLAN_PORT, struct.pack(">H", vxlan.port)),
    )
    body = link_header() + text(IFLA_IFNAME, vxlan.name) + u32(IFLA_MTU, vxlan.mtu)
    body += attribute(IFLA_ADDRESS, mac_bytes(vxlan.mac)) + nested(
        IFLA_LINKINFO, text(IFLA_INFO_KIND, "vxlan"), data
    )
    return Request(f"create VXLAN device {vxlan.name}", NEWLINK, CREATE | EXCL, body)


def disable_auto_address(name: str) -> Request:
    """Keep a link from getting a link-local IPv6 address; send this before it has a carrier."""
    body = (
        link_header()
        + text(IFLA_IFNAME, name)
        + nested(IFLA_AF_SPEC, nested(AF_INET6, attribute(IFLA_INET6_ADDR_GEN_MODE, b"\1")))
    )
    return Request(
        f"no address of its own on {name}", NEWLINK, 0, body, (errno.EAFNOSUPPORT, errno.EINVAL)
    )


def set_up(name: str) -> Request:
    """Bring a link up."""
    body = link_header(flags=UP) + text(IFLA_IFNAME, name)
    return Request(f"set {name} up", NEWLINK, 0, body)


def new_veth(name: str, bridge: Link, inside: str, mac: str, netns: int) -> Request:
    """Create a veth pair: `name` on the bridge, `inside` in the namespace `netns`."""
    mtu = u32(IFLA_MTU, bridge.mtu)
    peer = (
        link_header()
        + text(IFLA_IFNAME, inside)
        + mtu
        + attribute(IFLA_ADDRESS, mac_bytes(mac))
        + u32(IFLA_NET_NS_FD, netns)
    )
    body = (
        link_header(flags=UP) + text(IFLA_IFNAME, name) + mtu + u32(IFLA_MASTER, bridge.index)
    )
    body += nested(
        IFLA_LINKINFO,
        text(IFLA_INFO_KIND, "veth"),
        nested(IFLA_INFO_DATA, attribute(VETH_INFO_PEER, peer)),
    )
    return Request(f"create link {name}", NEWLINK, CREATE | EXCL, body)


def new_vlan(vlan: Vlan, lower: Link) -> Request:
    """Create a VLAN link on `lower`; `macvlan_ipvlan.probe` reports missing kernel support."""
    body = link_header(flags=UP) + text(IFLA_IFNAME, vlan.name) + u32(IFLA_LINK, lower.index)
    data = nested(IFLA_INFO_DATA, attribute(IFLA_VLAN_ID, struct.pack("=H", vlan.number)))
    body += nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "vlan"), data)
    refusals = (errno.EOPNOTSUPP, errno.ENODEV, errno.EEXIST)
    return Request(f"create VLAN {vlan.name}", NEWLINK, CREATE | EXCL, body, refusals)


def new_device(name: str, kind: str, mtu: int) -> Request:
    """Create a device of a kind that needs no other settings."""
    body = (
        link_header(flags=UP)
        + text(IFLA_IFNAME, name)
        + u32(IFLA_MTU, mtu)
        + nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, kind))
    )
    return Request(f"create {kind} device {name}", NEWLINK, CREATE | EXCL, body)


_KINDS: Mapping[str, Mapping[str, int]] = {
    "macvlan": {"private": 1, "vepa": 2, "bridge": 4, "passthru": 8},
    "ipvlan": {"l2": 0, "l3": 1, "l3s": 2},
}
_IPVLAN_FLAGS = {"bridge": 0, "private": 1, "vepa": 2}


class ChildDevice(msgspec.Struct, frozen=True, kw_only=True):
    """A macvlan or ipvlan device (`kind`) on a parent link."""

    kind: str
    parent: Link
    mode: str
    flag: str = ""
    mtu: int = 0


def new_child_device(
    name: str, child: ChildDevice, mac: str, netns: int | None = None
) -> Request:
    """Create a macvlan or ipvlan device, in the namespace `netns` if it is given."""
    mode = _KINDS[child.kind][child.mode]
    if child.kind == "macvlan":
        data, address = u32(IFLA_MACVLAN_MODE, mode), attribute(IFLA_ADDRESS, mac_bytes(mac))
    else:  # an ipvlan device has its parent's MAC address
        data = attribute(IFLA_IPVLAN_MODE, struct.pack("=H", mode))
        data += attribute(
            IFLA_IPVLAN_FLAGS, struct.pack("=H", _IPVLAN_FLAGS[child.flag or "bridge"])
        )
        address = b""
    body = (
        link_header() + text(IFLA_IFNAME, name) + u32(IFLA_LINK, child.parent.index) + address
    )
    if child.mtu:
        body += u32(IFLA_MTU, child.mtu)
    if netns is not None:
        body += u32(IFLA_NET_NS_FD, netns)
    body += nested(
        IFLA_LINKINFO, text(IFLA_INFO_KIND, child.kind), nested(IFLA_INFO_DATA, data)
    )
    what = f"create {child.kind} device {name} on {child.parent.name}"
    return Request(what, NEWLINK, CREATE | EXCL, body)


def set_link(
    name: str,
    index: int,
    *,
    mtu: int | None = None,
    mac: str | None = None,
    master: int | None = None,
) -> Request:
    """Bring a link up and set the given attributes."""
    body = link_header(index=index, flags=UP)
    if mtu is not None:
        body += u32(IFLA_MTU, mtu)
    if mac is not None:
        body += attribute(IFLA_ADDRESS, mac_bytes(mac))
    if master is not None:
        body += u32(IFLA_MASTER, master)
    return Request(f"set link {name}", NEWLINK, 0, body, (errno.ENODEV,))


def set_port_flags(name: str, flags: PortFlags) -> Request:
    """Set the bridge flags of a port."""
    wanted = (
        (IFLA_BRPORT_MODE, flags.hairpin),
        (IFLA_BRPORT_LEARNING, flags.learning),
        (IFLA_BRPORT_UNICAST_FLOOD, flags.flood),
        (IFLA_BRPORT_ISOLATED, flags.isolated),
    )
    values = [attribute(kind, b"\1" if value else b"\0") for kind, value in wanted]
    slave = nested(
        IFLA_LINKINFO,
        text(IFLA_INFO_SLAVE_KIND, "bridge"),
        nested(IFLA_INFO_SLAVE_DATA, *values),
    )
    body = link_header() + text(IFLA_IFNAME, name) + slave
    return Request(f"set flags of {name}", NEWLINK, 0, body, (errno.ENODEV,))


def delete_link(name: str) -> Request:
    """Delete a link if it exists."""
    return Request(
        f"delete link {name}",
        DELLINK,
        0,
        link_header() + text(IFLA_IFNAME, name),
        (errno.ENODEV,),
    )


def rename_link(index: int, name: str) -> Request:
    """Rename a link, which must be down."""
    return Request(
        f"set name {name} of {index}",
        NEWLINK,
        0,
        link_header(index=index) + text(IFLA_IFNAME, name),
    )


def set_alias_by_name(name: str, alias: str) -> Request:
    """Set a link's alias if the link exists."""
    body = link_header() + text(IFLA_IFNAME, name) + text(IFLA_IFALIAS, alias)
    return Request(f"mark {name}", NEWLINK, 0, body, (errno.ENODEV,))


def set_alias(index: int, alias: str) -> Request:
    """Set a link's alias by its index."""
    return Request(
        f"set alias of {index}",
        NEWLINK,
        0,
        link_header(index=index) + text(IFLA_IFALIAS, alias),
    )
