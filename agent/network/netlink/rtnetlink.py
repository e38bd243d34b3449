"""Queries for links, addresses, routes and neighbours, and their response parsers. Pure.

The parsers read both dumps and events. A `Channel` carries the messages; `link_requests` and
`route_requests` build the requests that make changes.
"""

import socket
import struct
from collections.abc import Mapping

import msgspec

from agent.network.link_plan import PortFlags
from agent.network.netlink.attribute_types import (
    IFA_ADDRESS,
    IFA_LOCAL,
    IFLA_ADDRESS,
    IFLA_BR_NF_CALL_IPTABLES,
    IFLA_BRPORT_ISOLATED,
    IFLA_BRPORT_LEARNING,
    IFLA_BRPORT_MODE,
    IFLA_BRPORT_UNICAST_FLOOD,
    IFLA_EXT_MASK,
    IFLA_IFALIAS,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA,
    IFLA_INFO_SLAVE_KIND,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    IFLA_VXLAN_ID,
    IFLA_VXLAN_LOCAL,
    IFLA_VXLAN_PORT,
    IFLA_VXLAN_PROXY,
    NDA_DST,
    NDA_IFINDEX,
    NDA_LLADDR,
    RTA_DST,
    RTA_GATEWAY,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_PRIORITY,
)
from agent.network.netlink.channel import Message, attributes, text, u32
from agent.network.netlink.rtnetlink_format import (
    ADDRESS,
    AF_BRIDGE,
    AF_INET,
    AF_INET6,
    GETADDR,
    GETLINK,
    GETNEIGH,
    GETROUTE,
    LINK,
    LOCAL_TABLE,
    MAIN_TABLE,
    NEIGHBOUR,
    PERMANENT,
    ROUTE,
    SELF,
    STATIC,
    UNREACHABLE,
    UP,
)

_FAMILIES = (AF_INET, AF_INET6)
_SKIP_STATISTICS = 8
_NETCONF_LINK, _NETCONF_FORWARDING = 1, 2
_ALL_LINKS = -1


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """A link as the kernel reports it.

    `flags` are its settings as a port of a bridge. The VXLAN fields are 0 or "" for other
    kinds.
    """

    index: int
    name: str
    kind: str
    up: bool
    mtu: int
    mac: str
    master: int
    alias: str = ""
    flags: PortFlags = PortFlags()
    filtered: bool = False
    vni: int = 0
    port: int = 0
    local: str = ""
    proxy: bool = False


class Address(msgspec.Struct, frozen=True, kw_only=True):
    """An address on a link, with prefix length."""

    index: int
    address: str


class FoundRoute(msgspec.Struct, frozen=True, kw_only=True):
    """A route of the main table that has a gateway."""

    index: int
    subnet: str
    via: str
    source: str


class FoundNeighbour(msgspec.Struct, frozen=True, kw_only=True):
    """A permanent neighbour entry: IP address to MAC address."""

    index: int
    address: str
    mac: str


class FoundForwarding(msgspec.Struct, frozen=True, kw_only=True):
    """A static forwarding entry of a VXLAN device or of its bridge.

    `underlay` is the IP address of the host that has the MAC address; "" for a bridge entry,
    which points to the device's port.
    """

    index: int
    mac: str
    underlay: str


LINKS = (GETLINK, LINK.pack(0, 0, 0, 0, 0) + u32(IFLA_EXT_MASK, _SKIP_STATISTICS))
ADDRESSES = (GETADDR, ADDRESS.pack(0, 0, 0, 0, 0))
ROUTES = tuple((GETROUTE, ROUTE.pack(family, *[0] * 8)) for family in _FAMILIES)


def link_named(name: str) -> tuple[int, bytes]:
    """Return the query for one link."""
    return GETLINK, LINK.pack(0, 0, 0, 0, 0) + text(IFLA_IFNAME, name) + u32(
        IFLA_EXT_MASK, _SKIP_STATISTICS
    )


def routes_over(index: int) -> list[tuple[int, bytes]]:
    """Return the queries for the routes over a link."""
    return [
        (GETROUTE, ROUTE.pack(family, 0, 0, 0, 0, 0, 0, 0, 0) + u32(RTA_OIF, index))
        for family in _FAMILIES
    ]


def neighbours_of(index: int) -> list[tuple[int, bytes]]:
    """Return the queries for the neighbour entries of a link."""
    return [
        (GETNEIGH, NEIGHBOUR.pack(family, 0, 0, 0, 0) + u32(NDA_IFINDEX, index))
        for family in _FAMILIES
    ]


def forwarding_of(index: int) -> tuple[int, bytes]:
    """Return the query for the forwarding entries of a VXLAN device and of its bridge port."""
    return GETNEIGH, NEIGHBOUR.pack(AF_BRIDGE, index, 0, 0, 0)


def parse_link(message: Message) -> Link:
    """Read a link from a dump or an event."""
    _, _, index, flags, _ = LINK.unpack_from(message.body)
    found = attributes(message.body, LINK.size)
    about = attributes(found.get(IFLA_LINKINFO, b""), 0)
    kind = about.get(IFLA_INFO_KIND, b"").rstrip(b"\0").decode()
    port = (
        attributes(about.get(IFLA_INFO_SLAVE_DATA, b""), 0)
        if about.get(IFLA_INFO_SLAVE_KIND, b"") == b"bridge\0"
        else {}
    )
    data = attributes(about.get(IFLA_INFO_DATA, b""), 0) if kind in ("vxlan", "bridge") else {}
    vxlan = data if kind == "vxlan" else {}
    return Link(
        index=index,
        name=_name_of_link(found),
        kind=kind,
        up=bool(flags & UP),
        mtu=_number(found.get(IFLA_MTU)),
        mac=found.get(IFLA_ADDRESS, b"").hex(":"),
        master=_number(found.get(IFLA_MASTER)),
        alias=found.get(IFLA_IFALIAS, b"").rstrip(b"\0").decode(errors="replace"),
        flags=PortFlags(
            hairpin=port.get(IFLA_BRPORT_MODE) == b"\1",
            learning=port.get(IFLA_BRPORT_LEARNING, b"\1") == b"\1",
            flood=port.get(IFLA_BRPORT_UNICAST_FLOOD, b"\1") == b"\1",
            isolated=port.get(IFLA_BRPORT_ISOLATED) == b"\1",
        ),
        filtered=kind == "bridge" and data.get(IFLA_BR_NF_CALL_IPTABLES) == b"\1",
        vni=_number(vxlan.get(IFLA_VXLAN_ID)),
        port=int.from_bytes(vxlan.get(IFLA_VXLAN_PORT, b""), "big"),
        local=socket.inet_ntoa(vxlan[IFLA_VXLAN_LOCAL]) if IFLA_VXLAN_LOCAL in vxlan else "",
        proxy=vxlan.get(IFLA_VXLAN_PROXY) == b"\1",
    )


def link_name(message: Message) -> str:
    """Read only the name of a link, which is the first of about 70 attributes."""
    return _name_of_link(attributes(message.body, LINK.size, until=IFLA_IFNAME))


def _name_of_link(found: Mapping[int, bytes]) -> str:
    return found.get(IFLA_IFNAME, b"").rstrip(b"\0").decode()


def parse_address(message: Message) -> Address:
    _, length, _, _, index = ADDRESS.unpack_from(message.body)
    found = attributes(message.body, ADDRESS.size)
    local = found.get(IFA_LOCAL) or found.get(IFA_ADDRESS)
    return Address(index=index, address=f"{_inet(local)}/{length}")


def parse_route(message: Message) -> FoundRoute | None:
    """Read a route; None unless it is in the main table and has a gateway."""
    _, length, _, _, table, _, _, _, _ = ROUTE.unpack_from(message.body)
    found = attributes(message.body, ROUTE.size)
    if table != MAIN_TABLE or RTA_DST not in found or RTA_GATEWAY not in found:
        return None
    return FoundRoute(
        index=_number(found.get(RTA_OIF)),
        subnet=f"{_inet(found.get(RTA_DST))}/{length}",
        via=_inet(found.get(RTA_GATEWAY)),
        source=_inet(found.get(RTA_PREFSRC)),
    )


def parse_destination(message: Message) -> tuple[int, str]:
    """Read the link and the subnet of a route in any table.

    The link is 0 if the route has several or none. The subnet is "" for default routes and for
    the table of the host's own addresses.
    """
    _, length, _, _, table, _, _, _, _ = ROUTE.unpack_from(message.body)
    found = attributes(message.body, ROUTE.size)
    subnet = (
        f"{_inet(found[RTA_DST])}/{length}" if table != LOCAL_TABLE and RTA_DST in found else ""
    )
    return _number(found.get(RTA_OIF)), subnet


def parse_unreachable_route(message: Message) -> tuple[str, int] | None:
    """Read subnet and metric of an `unreachable` route; None for others."""
    _, length, _, _, table, _, _, kind, _ = ROUTE.unpack_from(message.body)
    found = attributes(message.body, ROUTE.size)
    if (table, kind) != (MAIN_TABLE, UNREACHABLE) or RTA_DST not in found:
        return None
    return f"{_inet(found[RTA_DST])}/{length}", _number(found.get(RTA_PRIORITY))


def parse_host_route(message: Message) -> tuple[int, str] | None:
    """Read link and address of a route to one IPv4 address without gateway; None for others."""
    _, length, _, _, table, _, _, _, _ = ROUTE.unpack_from(message.body)
    found = attributes(message.body, ROUTE.size)
    if table != MAIN_TABLE or length != 32 or RTA_GATEWAY in found:
        return None
    return _number(found.get(RTA_OIF)), _inet(found.get(RTA_DST))


def parse_neighbour(message: Message) -> FoundNeighbour | None:
    """Read a permanent neighbour entry; None for dynamically learned ones."""
    _, index, state, _, _ = NEIGHBOUR.unpack_from(message.body)
    if not state & PERMANENT:
        return None
    found = attributes(message.body, NEIGHBOUR.size)
    return FoundNeighbour(
        index=index, address=_inet(found.get(NDA_DST)), mac=found.get(NDA_LLADDR, b"").hex(":")
    )


def parse_forwarding(message: Message) -> FoundForwarding | None:
    """Read a static forwarding entry; None for learned ones and for the port's own address."""
    _, index, state, flags, _ = NEIGHBOUR.unpack_from(message.body)
    found = attributes(message.body, NEIGHBOUR.size)
    mac = found.get(NDA_LLADDR, b"").hex(":")
    if flags & SELF and NDA_DST in found:
        return FoundForwarding(index=index, mac=mac, underlay=_inet(found[NDA_DST]))
    if not flags & SELF and state & STATIC:
        return FoundForwarding(index=index, mac=mac, underlay="")
    return None


def link_index(message: Message) -> int:
    """Return the index of the link that an event is about (link, address or neighbour)."""
    return int(struct.unpack_from("=i", message.body, 4)[0])


def disables_forwarding(message: Message) -> bool:
    """Whether an event reports that the host's IP forwarding was disabled."""
    found = attributes(message.body, 4)
    for_all_links = found.get(_NETCONF_LINK) == struct.pack("=i", _ALL_LINKS)
    return for_all_links and found.get(_NETCONF_FORWARDING) == struct.pack("=i", 0)


def route_index(message: Message) -> int:
    """Return the link that a route event is about; 0 if the route has several or none."""
    return _number(attributes(message.body, ROUTE.size).get(RTA_OIF))


def _number(value: bytes | None) -> int:
    return int(struct.unpack("=I", value)[0]) if value else 0


def _inet(value: bytes | None) -> str:
    if not value:
        return ""
    return socket.inet_ntop(AF_INET if len(value) == 4 else AF_INET6, value)
