"""Computes nftables map elements for the published ports of containers and services. Pure.

An unchanged `PublishedPort` is reused, so changing one port costs nothing for the others.
`host_table` builds the table from them.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network

import msgspec

from agent.network.desired_state import (
    ANY_ADDRESS,
    ANY_ADDRESS6,
    Endpoint,
    GatewayNetwork,
    IngressPort,
    PortBinding,
)
from agent.network.link_plan import ipv6_of
from agent.network.load_balancing import packed

Element = tuple[str, str, str]
"""Name of a set or map, key, and value (empty in a set)."""
Target = tuple[str, int]


class PublishedPort(msgspec.Struct, frozen=True, kw_only=True):
    """A published port.

    Attributes:
        key: unique on the host.
        number: the published port number.
        picks: its backend selection chains, as address family and number of backends.
        udp_targets: for UDP ports, the backends whose flows stay.
        proxy_target: the userland proxy's backend, if the port is bound to specific host IPs.
    """

    key: str
    number: int
    elements: tuple[Element, ...]
    picks: frozenset[tuple[int, int]] = frozenset()
    udp_targets: frozenset[Target] | None = None
    proxy_target: Target | None = None


class IngressPortRules:
    """Computes this host's nftables map elements for routing mesh ports."""

    def __init__(self, gateway_network: GatewayNetwork | None) -> None:
        subnets = (
            []
            if gateway_network is None
            else [gateway_network.subnet, *(peer.subnet for peer in gateway_network.peers)]
        )
        self._prefix6 = gateway_network.prefix6 if gateway_network is not None else ""
        self._own = range(0)
        if gateway_network is not None:
            own = IPv4Network(gateway_network.subnet)
            self._own = range(int(own.network_address), int(own.broadcast_address) + 1)
        self._by_mask: dict[int, set[int]] = {}
        for subnet in map(IPv4Network, subnets):
            networks = self._by_mask.setdefault(int(subnet.netmask), set())
            networks.add(int(subnet.network_address))

    def published_port(self, entry: IngressPort) -> PublishedPort:
        """Route the port to local tasks, else to other hosts' tasks, else refuse it."""
        backends = sorted(self._choose_backends(entry))
        ipv4 = backends if entry.ip_version != 6 else []
        ipv6 = self._as_ipv6(backends) if entry.ip_version != 4 else []
        # only what no backend gets reaches that set, and would go to the userland proxy
        refuses = not backends or entry.ip_version != 0
        draining = [(backend.address, backend.port) for backend in entry.draining]
        with_flows = (*ipv4, *ipv6, *draining, *self._as_ipv6(draining))
        protocol, number = entry.protocol, entry.published_port
        return PublishedPort(
            key=f"{protocol} . {number}",
            number=number,
            elements=(
                *_backend_elements(protocol, number, ipv4),
                *_backend_elements(protocol, number, ipv6),
                *((("refused", f"{protocol} . {number}", ""),) if refuses else ()),
            ),
            picks=_pick_chains(ipv4, ipv6),
            udp_targets=frozenset(with_flows) if protocol == "udp" else None,
        )

    def _as_ipv6(self, targets: list[Target]) -> list[Target]:
        prefix = self._prefix6
        return [(ipv6_of(prefix, address), port) for address, port in targets] if prefix else []

    def _choose_backends(self, entry: IngressPort) -> set[Target]:
        own, others = set(), set()
        for backend in entry.backends:
            address = int.from_bytes(packed(backend.address), "big")
            if address in self._own:
                own.add((backend.address, backend.port))
            elif not entry.local_only and self._is_routable(address):
                others.add((backend.address, backend.port))
        return own or others

    def _is_routable(self, address: int) -> bool:
        """Whether an IP address is in a node's subnet of the gateway network."""
        return any(address & mask in networks for mask, networks in self._by_mask.items())


def container_ports(endpoints: Iterable[Endpoint]) -> Iterator[PublishedPort]:
    """Yield the ports that containers on this host publish themselves."""
    for endpoint in endpoints:
        for binding in endpoint.ports:
            yield _container_port(endpoint, binding)


def _container_port(endpoint: Endpoint, binding: PortBinding) -> PublishedPort:
    protocol, number = binding.protocol, binding.host_port
    port = binding.container_port
    address_of = {4: endpoint.default_interface.ipv4, 6: endpoint.default_interface.ipv6}
    families = [f for f in binding.families if address_of[f]]
    targets = [(address_of[f], port) for f in families]
    proxy_targets = [(address_of[f], port) for f in (*binding.families, 4) if address_of[f]]
    elements: list[Element] = []
    if binding.host_ip in (ANY_ADDRESS, ANY_ADDRESS6):
        key = f"{protocol} . {number}"
        for target in targets:
            elements += _backend_elements(protocol, number, [target])
        picks = frozenset((f, 1) for f in families)
    else:
        key = f"{binding.host_ip} . {protocol} . {number}"
        elements = [(f"bound{f}", key, f"{address_of[f]} . {port}") for f in families]
        picks = frozenset()
    return PublishedPort(
        key=key if binding.host_ip != ANY_ADDRESS6 else f":: . {key}",
        number=number,
        elements=tuple(elements),
        picks=picks,
        udp_targets=frozenset(targets) if protocol == "udp" else None,
        proxy_target=proxy_targets[0]
        if proxy_targets and binding.host_ip != ANY_ADDRESS
        else None,
    )


def _backend_elements(protocol: str, number: int, targets: list[Target]) -> Iterator[Element]:
    """Yield elements that route a port to backends of one address family."""
    if not targets:
        return
    family = 6 if ":" in targets[0][0] else 4
    yield f"ports{family}", f"{protocol} . {number}", f"goto pick{family}_{len(targets)}"
    for index, (address, port) in enumerate(targets):
        key = f"{index} . {protocol} . {number}"
        yield f"targets{family}", key, f"{address} . {port}"


def _pick_chains(ipv4: list[Target], ipv6: list[Target]) -> frozenset[tuple[int, int]]:
    return frozenset((f, len(t)) for f, t in ((4, ipv4), (6, ipv6)) if t)
