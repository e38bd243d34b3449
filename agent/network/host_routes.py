"""The subnets that this host routes to: its container networks, and others such as a VPN's.

The agent reports them to the managers, so that no automatically chosen subnet overlaps them.
They are read again at each repair and whenever another program changes a route.
"""

from collections.abc import Mapping
from ipaddress import IPv4Interface, IPv6Interface, ip_interface

import msgspec

from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from shoal.common.dns.upstream import HostServers, is_address
from shoal.model.subnet_conflicts import specific_routes

_read_name_servers = HostServers()


class HostRoutes(msgspec.Struct, frozen=True, kw_only=True):
    """The subnets that this host reaches without a default route.

    Attributes:
        own: its local networks, its part of the cluster, and the WireGuard mesh.
        others: subnets routed over links that are not ours.
        reported: what the managers should avoid: `others`, and this host's local networks.
    """

    own: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    reported: tuple[str, ...] = ()


def read_host_routes(
    channel: Channel, names: KernelNames, links: Mapping[str, rt.Link]
) -> HostRoutes:
    """Read the current routes from the kernel; `links` are all links of the host.

    The host's name servers count as reachable subnets, even if only the default route reaches
    them.
    """
    kinds = {link.index: _kind(names, link) for link in links.values()}
    servers = (server for server in _read_name_servers() if is_address(server))
    found: dict[str, set[IPv4Interface | IPv6Interface]] = {
        "others": {ip_interface(server.partition("%")[0]) for server in servers}
    }
    for address in map(rt.parse_address, channel.dump(*rt.ADDRESSES)):
        kind = kinds.get(address.index, "others")
        found.setdefault(kind, set()).add(ip_interface(address.address))
    for query in rt.ROUTES:
        for index, subnet in map(rt.parse_destination, channel.dump(*query)):
            if subnet:
                found.setdefault(kinds.get(index, "others"), set()).add(ip_interface(subnet))
    subnets = {kind: {entry.network for entry in found[kind]} for kind in found}
    others, local = subnets["others"], subnets.get("local", set())
    return HostRoutes(
        own=tuple(sorted(map(str, local | subnets.get("cluster", set())))),
        others=specific_routes(others),
        reported=specific_routes(others | local),
    )


def _kind(names: KernelNames, link: rt.Link) -> str:
    if link.name == names.mesh:
        return "cluster"
    if not names.owns(link.name, link.alias):
        return "others"
    marked = link.alias == names.table or names.is_user_bridge(link.name)
    return "local" if marked or link.name == names.local_bridge else "cluster"
