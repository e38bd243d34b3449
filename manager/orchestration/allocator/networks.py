"""Cluster networks: assigns each its VXLAN identifier (VNI) and subnets. Pure.

A network whose requested VNI or subnet is taken waits, and its tasks report why. A network
keeps its subnets for life; a deploy may request a larger or an additional one
(`NetworkDemand`).
"""

from collections.abc import Iterable
from datetime import datetime
from ipaddress import IPv4Network

import msgspec

from manager.orchestration.allocator import vni
from manager.orchestration.allocator.network_growth import ipv4_capacity, prefix_lengths
from manager.orchestration.allocator.pools import (
    first_free,
    held_by_mesh,
    held_by_networks,
    held_by_nodes,
    routes_of,
    span_of,
    taken_by_others,
    unique_local,
)
from manager.state.keyed_changes import delete
from manager.state.view import View
from shoal.model.apps.network_demand import NetworkDemand
from shoal.model.changes import NOTHING, Decision, Delete, Group, Update
from shoal.model.formats.addresses import AnyNetwork, int_to_address, network_of
from shoal.model.ids import IdSource, NetworkID
from shoal.model.objects import Cluster, Network, NetworkPool
from shoal.model.spec.network import VXLAN_IDS, IPAMConfig
from shoal.model.subnet_conflicts import find_avoiding_routes


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Assign a network's VNI and subnets, all or nothing."""
    del ids
    network = view.network(NetworkID(key))
    cluster = view.cluster()
    demand = view.keyed(NetworkDemand, key)
    if network is None or cluster is None or network.pending_delete:
        return NOTHING
    if network.allocated:
        return _extend(view, network, cluster, demand, now) if demand is not None else NOTHING
    found = _allocate(view, network, cluster)
    if isinstance(found, str):
        return NOTHING
    number, pools = found
    changed = msgspec.structs.replace(network, vni=number, pools=pools, updated_at=now)
    subnets = ", ".join(pool.subnet for pool in pools)
    done = delete(view, NetworkDemand, key)
    return Decision(
        groups=(Group((Update(changed), *done), reason=f"VNI {number}, {subnets}"),)
    )


def _extend(
    view: View, network: Network, cluster: Cluster, demand: NetworkDemand, now: datetime
) -> Decision:
    """Add a subnet to a network that needs more IP addresses, if one is free."""
    if demand.extends and demand.addresses > ipv4_capacity(network):
        pool = _choose_subnet(view, network, cluster, 4)
        if not isinstance(pool, str):
            changed = msgspec.structs.replace(
                network, pools=(*network.pools, pool), updated_at=now
            )
            group = Group(
                (Update(changed), Delete(demand)), reason=f"further subnet {pool.subnet}"
            )
            return Decision(groups=(group,))
    return Decision(groups=(Group((Delete(demand),), reason="no further subnet"),))


def delete_removed(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete a removed network once the last task on it has ended."""
    del now, ids
    network = view.network(NetworkID(key))
    if network is None or not network.pending_delete or view.tasks_on_network(network.id):
        return NOTHING
    return Decision(groups=(Group((Delete(network),), reason="nothing is on it any more"),))


def why_unallocated(view: View, network: Network | None, target: str) -> str | None:
    """Return why tasks cannot use the network yet; None if they can."""
    if network is None or network.pending_delete:
        name = network.name if network is not None else target
        return f"network {name} was removed"
    if network.allocated:
        return None
    cluster = view.cluster()
    if cluster is None:
        return f"network {network.name} has no subnet yet"
    found = _allocate(view, network, cluster)
    return found if isinstance(found, str) else f"network {network.name} has no subnet yet"


def _allocate(
    view: View, network: Network, cluster: Cluster
) -> tuple[int, tuple[NetworkPool, ...]] | str:
    if network.spec.ingress:
        named = [config.subnet for config in network.spec.ipam.config if config.subnet]
        return vni.GATEWAY, (NetworkPool(subnet=(named or [cluster.node_pool])[0]),)
    number = _vni(view, network)
    if isinstance(number, str):
        return number
    pools: list[NetworkPool] = []
    for config in _requested_subnets(network):
        pool = _pool(view, network, cluster, config)
        if isinstance(pool, str):
            return pool
        pools.append(pool)
    return number, tuple(pools)


def _vni(view: View, network: Network) -> int | str:
    holders = {other.vni: other for other in view.networks() if other.id != network.id}
    wanted = int(network.spec.options.get(VXLAN_IDS, "0"))
    if not wanted:
        found = vni.choose(network.id, holders)
        return found if found is not None else "every VXLAN identifier is in use"
    if wanted in holders:
        held = _name_for_message(holders[wanted])
        return f"network {network.name}: VXLAN identifier {wanted} belongs to network {held}"
    return wanted


def _requested_subnets(network: Network) -> Iterable[tuple[int, IPAMConfig]]:
    """Yield (IP version, IPAM config) for each subnet that the network needs."""
    for family in (4, 6) if network.spec.enable_ipv6 else (4,):
        requested = [
            config
            for config in network.spec.ipam.config
            if config.subnet and network_of(config.subnet).version == family
        ]
        yield from ((family, config) for config in requested or [IPAMConfig()])


def _pool(
    view: View, network: Network, cluster: Cluster, wanted: tuple[int, IPAMConfig]
) -> NetworkPool | str:
    family, config = wanted
    if not config.subnet:
        return _choose_subnet(view, network, cluster, family)
    requested = network_of(config.subnet)
    others = (other for other in view.networks() if other.id != network.id and other.allocated)
    held = (*held_by_networks(others), *held_by_nodes(view.nodes()), *held_by_mesh(view))
    for subnet, holder in held:
        if network_of(subnet).overlaps(requested):
            return (
                f"network {network.name}: subnet {config.subnet} overlaps with {subnet} of"
                f" {holder}"
            )
    return _pool_of(config)


def chosen_pools(network: Network) -> list[NetworkPool]:
    """Return the pools of the user-defined subnets, even before allocation."""
    return [_pool_of(config) for _, config in _requested_subnets(network) if config.subnet]


def _pool_of(config: IPAMConfig) -> NetworkPool:
    return NetworkPool(
        subnet=config.subnet,
        gateway=config.gateway or _gateway(config),
        ip_range=config.ip_range,
        reserved=config.auxiliary_addresses,
    )


def _choose_subnet(
    view: View, network: Network, cluster: Cluster, family: int
) -> NetworkPool | str:
    """Pick a free subnet, avoiding the pool's first, which Swarm uses for `ingress`."""
    spans = taken_by_others(view, network.id, cluster)
    spans += [span_of(network_of(pool.subnet)) for pool in network.pools]
    demand = view.keyed(NetworkDemand, network.id)
    missing = demand.addresses - ipv4_capacity(network) if demand is not None else 0

    def find(routes: Iterable[AnyNetwork]) -> str | None:
        taken = [*spans, *map(span_of, routes)]
        if family == 6:
            return unique_local(network.id, taken)
        pools, size = cluster.default_addr_pool, cluster.subnet_size
        first = span_of(
            IPv4Network(f"{network_of(pools[0]).network_address}/{size}", strict=False)
        )
        candidates = (
            first_free(pools, length, [*taken, first]) or first_free(pools, length, taken)
            for length in prefix_lengths(missing, size)
        )
        return next(filter(None, candidates), None)

    subnet = find_avoiding_routes(routes_of(view, family), find)
    if subnet is None:
        return (
            f"network {network.name}: no free /{cluster.subnet_size} subnet in"
            f" {', '.join(cluster.default_addr_pool)}: all are in use"
        )
    return NetworkPool(subnet=subnet, gateway=_gateway(IPAMConfig(subnet=subnet)))


def _gateway(config: IPAMConfig) -> str:
    """Return the default gateway: the subnet's first unreserved IP address."""
    subnet = network_of(config.subnet)
    number = int(subnet.network_address) + 1
    while int_to_address(number, subnet.version) in config.auxiliary_addresses.values():
        number += 1
    return int_to_address(number, subnet.version)


def _name_for_message(network: Network) -> str:
    return f"{network.name}, which is being removed" if network.pending_delete else network.name
