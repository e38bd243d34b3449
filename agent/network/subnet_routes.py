"""Adds routes in running containers to subnets that their network gained later."""

import contextlib
from collections.abc import Mapping, Sequence
from ipaddress import ip_interface, ip_network

from agent.network.desired_state import ClusterNetworks, Endpoint
from agent.network.netlink import route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel

Route = tuple[str, str]
"""An interface name, and a subnet that is directly reachable through it."""


def several_subnets(networks: ClusterNetworks) -> dict[str, tuple[str, ...]]:
    """Return the IPv4 subnets of the networks that have more than one."""
    found = {
        str(key): tuple(entry.subnet for entry in network.subnets if ":" not in entry.subnet)
        for key, network in networks.networks.items()
    }
    return {key: subnets for key, subnets in found.items() if len(subnets) > 1}


def missing_routes(endpoint: Endpoint, subnets: Mapping[str, Sequence[str]]) -> list[Route]:
    """Return the routes to subnets added after the container's interfaces were created."""
    return [
        (interface.name, subnet)
        for interface in endpoint.interfaces
        for subnet in subnets.get(interface.network, ())
        if subnet not in interface.beside
        and all(
            ip_interface(own).network != ip_network(subnet) for own in interface.inner_addresses
        )
    ]


def add_routes(routes: Sequence[Route]) -> None:
    """Add routes in the namespace of the calling thread. Idempotent."""
    with contextlib.closing(Channel()) as channel:
        for name, subnet in routes:
            index = rt.parse_link(channel.get(*rt.link_named(name))).index
            channel.apply([route_requests.new_link_route(index, subnet)])
