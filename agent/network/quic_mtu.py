"""Lets the ingress proxy serve HTTP/3 over IPv6 on a network with a small MTU, as a mesh has.

Traefik's QUIC library pads its handshake to a fixed size and forbids fragments. It is limited
only by the interface's MTU, while TCP follows the route's. So the proxy's link is widened, and
its routes keep the network's MTU. Its packets to visitors do not cross the link between nodes.
"""

from contextlib import closing

from agent.network.container_namespace import open_namespace
from agent.network.desired_state import Interface
from agent.network.netlink import link_requests, route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel

_HANDSHAKE_BYTES = 1280 + 8 + 40  # with the headers of UDP and IPv6


def fit_quic_handshake(netns: str, interface: Interface) -> None:
    """Widen a container's link if it has IPv6 and is too narrow. Idempotent, blocking."""
    with open_namespace(netns) as (container, _), closing(Channel()) as host:
        inside = rt.parse_link(container.get(*rt.link_named(interface.name)))
        if not interface.gateway6 or inside.mtu >= _HANDSHAKE_BYTES:
            return
        outside = rt.parse_link(host.get(*rt.link_named(interface.link)))
        requests = [link_requests.set_link(outside.name, outside.index, mtu=_HANDSHAKE_BYTES)]
        requests += [  # a bridge would take on the MTU of its only port
            link_requests.set_link(bridge.name, bridge.index, mtu=bridge.mtu)
            for bridge in map(rt.parse_link, host.dump(*rt.LINKS))
            if bridge.index == outside.master
        ]
        host.apply(requests)
        container.apply(
            [  # in this order: a new MTU of the link also changes its IPv6 routes
                link_requests.set_link(inside.name, inside.index, mtu=_HANDSHAKE_BYTES),
                *(
                    route_requests.default_route(inside.index, gateway, inside.mtu)
                    for gateway in interface.gateways
                ),
            ]
        )
