"""Lets the ingress proxy reach only the routed ports of tasks over the gateway network.

The proxy's packets are always routed through the host, where `nftables.host_table` filters
them. The bridge's ports are isolated, so it cannot deliver them directly.
"""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Interface

from agent.network.container_namespace import open_namespace
from agent.network.desired_state import GWBRIDGE, Endpoint, Interface
from agent.network.netlink import route_requests
from agent.network.netlink import rtnetlink as rt

Backends = frozenset[tuple[str, int]]
"""IPv4 addresses on the gateway network, each with a TCP port."""


def routed_elements(
    access: Mapping[str, Backends], endpoints: Iterable[Endpoint]
) -> tuple[str, ...]:
    """Return the allowed (proxy IP, task IP, port) elements of the set `routed`.

    `access` is keyed by proxy container.
    """
    return tuple(
        f"{interface.ipv4} . {address} . {port}"
        for endpoint in endpoints
        if endpoint.container in access and (interface := endpoint.on(GWBRIDGE)) is not None
        for address, port in sorted(access[endpoint.container])
    )


def route_through_gateway(netns: str, interface: Interface) -> None:
    """Send a container's packets for its own subnet to the host. Idempotent, blocking."""
    halves = IPv4Interface(interface.addresses[0]).network.subnets()
    with open_namespace(netns) as (channel, _):
        index = rt.parse_link(channel.get(*rt.link_named(interface.name))).index
        channel.apply(
            [
                route_requests.new_route(index, str(half), interface.gateway, interface.ipv4)
                for half in halves
            ]
        )
