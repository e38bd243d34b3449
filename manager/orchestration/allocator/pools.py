"""Tracks used subnets and picks free ones for networks without a user-defined one. Pure.

IPv4: the first free subnet of the cluster's address pools. It must not overlap another network,
a node's IP address, the node pool or the mesh. IPv6: a unique local /64 derived from the
network's ID. Where possible, both avoid the hosts' routes (`shoal.model.subnet_conflicts`).
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from hashlib import blake2b
from ipaddress import IPv4Network, IPv6Network

from manager.orchestration.allocator.addresses import ingress_service_range
from manager.state.view import View, mesh_of
from shoal.model.formats.addresses import AnyNetwork, address_to_int, network_of
from shoal.model.ids import NetworkID
from shoal.model.objects import Cluster, Network, Node
from shoal.model.subnet_conflicts import find_avoiding_routes

Span = tuple[int, int]

NODE_POOLS = ("10.64.0.0/11", "10.32.0.0/11", "10.96.0.0/11", "10.192.0.0/11")
"""Candidate pools for node subnets; a new cluster uses the first free one (ADR 14)."""
_ATTEMPTS = 64


def span_of(subnet: AnyNetwork) -> Span:
    """Return the first and last address as numbers."""
    return int(subnet.network_address), int(subnet.broadcast_address)


def first_free(pools: Sequence[str], size: int, taken: Iterable[Span]) -> str | None:
    """Return the first subnet with prefix length `size` that overlaps nothing taken."""
    spans = sorted(taken)
    for pool in pools:
        found = _first_free(network_of(pool), size, spans)
        if found is not None:
            return found
    return None


def _first_free(pool: AnyNetwork, size: int, spans: Sequence[Span]) -> str | None:
    if not isinstance(pool, IPv4Network) or size < pool.prefixlen:
        return None
    return next(free_subnets(pool, size, spans), None)


def free_subnets(pool: IPv4Network, size: int, spans: Sequence[Span]) -> Iterator[str]:
    """Yield the subnets of a pool that overlap none of the spans, which must be sorted."""
    begin, end = span_of(pool)
    step = 1 << (pool.max_prefixlen - size)
    start = begin
    for first, last in (*spans, (end + 1, end + 1)):
        while start + step <= min(first, end + 1):
            yield str(IPv4Network((start, size)))
            start += step
        if last >= start:
            start = begin + ((last + 1 - begin) + step - 1) // step * step


def unique_local(network: NetworkID, taken: Collection[Span]) -> str | None:
    """Return a free /64 in fd00::/8 derived from the network's ID."""
    for attempt in range(_ATTEMPTS):
        digest = blake2b(f"{network}/{attempt}".encode(), digest_size=7).digest()
        subnet = IPv6Network((b"\xfd" + digest + bytes(8), 64))
        first, last = span_of(subnet)
        if all(last < low or first > high for low, high in taken):
            return str(subnet)
    return None


def pool_of_nodes(avoided: Iterable[str]) -> str:
    """Choose a new cluster's node pool, avoiding the given pools and routes."""

    def find(avoided_subnets: Iterable[AnyNetwork]) -> str | None:
        taken = [subnet for subnet in avoided_subnets if subnet.version == 4]
        clear = (p for p in NODE_POOLS if not any(e.overlaps(network_of(p)) for e in taken))
        return next(clear, None)

    return find_avoiding_routes(map(network_of, avoided), find) or NODE_POOLS[0]


def routes_of(view: View, family: int) -> list[AnyNetwork]:
    """Return the subnets that the cluster's hosts route outside of Shoal."""
    routes = {route for node in view.nodes() for route in node.routes}
    return [subnet for subnet in map(network_of, sorted(routes)) if subnet.version == family]


def subnets_of(network: Network) -> Iterable[str]:
    """Return a network's allocated subnets, or else its requested ones."""
    if network.pools:
        return [pool.subnet for pool in network.pools]
    return [config.subnet for config in network.spec.ipam.config if config.subnet]


def held_by_networks(networks: Iterable[Network]) -> Iterator[tuple[str, str]]:
    """Yield (subnet, owner description) for the subnets that networks use."""
    for network in networks:
        owner = f"network {network.name}"
        if network.pending_delete:
            owner += ", which is being removed"
        for subnet in subnets_of(network):
            yield (ingress_service_range(subnet) if network.spec.ingress else subnet), owner


def held_by_nodes(nodes: Iterable[Node]) -> Iterator[tuple[str, str]]:
    """Yield (subnet, owner description) for each node's subnet."""
    for node in nodes:
        if node.subnet:
            yield node.subnet, f"the containers of host {node.name}"


def held_by_mesh(view: View) -> Iterator[tuple[str, str]]:
    """Yield (subnet, owner description) for the WireGuard mesh, if the cluster has one."""
    if (mesh := mesh_of(view)) is not None:
        yield mesh.subnet, "the mesh between the hosts"


def taken_by_others(view: View, network: NetworkID, cluster: Cluster) -> list[Span]:
    """Return the addresses that an automatically chosen subnet must not overlap."""
    spans = [
        span_of(network_of(subnet))
        for other in view.networks()
        if other.id != network
        for subnet in subnets_of(other)
    ]
    spans.append(span_of(network_of(cluster.node_pool)))
    spans.extend(span_of(network_of(subnet)) for subnet, _ in held_by_mesh(view))
    spans.extend(_addresses_of(view.nodes()))
    return spans


def _addresses_of(nodes: Iterable[Node]) -> Iterable[Span]:
    """Yield the nodes' IP addresses, skipping invalid values that agents reported."""
    for node in nodes:
        for text in {node.addr, node.data_path_addr}:
            try:
                number = address_to_int(text)
            except ValueError:
                continue
            yield number, number
