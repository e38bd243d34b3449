"""Assigns each node a subnet of the ingress network's pool for its tasks. Pure.

A subnet has room for 1,000 tasks (the port limit of a bridge) if the pool is large, otherwise
for 250. It overlaps no network and, where possible, no host route outside of Shoal; so a node
gets none until its agent has reported the host's routes.

A node keeps its subnet; guard keys in the store prevent duplicates. If the ingress network is
recreated with another pool, a node gets a new subnet as soon as it has no task. A node without
a subnet accepts no tasks, and the scheduler reports that.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from functools import lru_cache
from ipaddress import IPv4Network
from itertools import islice

import msgspec

from manager.orchestration.allocator.addresses import ingress_service_range
from manager.orchestration.allocator.pools import (
    Span,
    free_subnets,
    held_by_mesh,
    held_by_networks,
    held_by_nodes,
    routes_of,
    span_of,
)
from manager.state.view import View, ingress_of
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.formats.addresses import AnyNetwork, network_of
from shoal.model.ids import IdSource
from shoal.model.objects import Node
from shoal.model.subnet_conflicts import find_avoiding_routes

LARGE_PREFIX, SMALL_PREFIX = 22, 24
"""Prefix lengths of a node's subnet: in a large pool, and in a small one."""
SUBNET_COUNT_BITS = 8
"""Nodes get subnets larger than /24 only if 2**SUBNET_COUNT_BITS of them fit in the pool."""
MANY_NODES = 5000
"""If the pool has fewer large subnets than this, its second half is split into small ones."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Assign a subnet to every node that has none, until the pool is used up."""
    del key, ids
    pool = _pool(view)
    if pool is None:
        return NOTHING
    without_subnet = [node for node in view.nodes() if _needs(view, node, pool)]
    if not without_subnet:
        return NOTHING
    groups = [
        Group(
            (Update(msgspec.structs.replace(node, subnet=subnet, updated_at=now)),),
            reason=f"subnet {subnet} for the node's tasks",
        )
        for node, subnet in zip(
            without_subnet, _free_subnets(view, pool, len(without_subnet)), strict=False
        )
    ]
    return Decision(groups=tuple(groups)) if groups else NOTHING


def is_waiting(view: View, node: Node) -> bool:
    """Whether a node is to get a subnet."""
    pool = _pool(view)
    return pool is not None and _needs(view, node, pool)


def _pool(view: View) -> str | None:
    """Return the ingress network's pool, or the cluster's node pool if there is none."""
    ingress = ingress_of(view)
    if ingress is not None and ingress.allocated:
        return ingress.pools[0].subnet
    cluster = view.cluster()
    return cluster.node_pool if cluster is not None else None


def _needs(view: View, node: Node, pool: str) -> bool:
    if not node.subnet:
        return node.description is not None
    (first, last), (begin, end) = _span(node.subnet), _span(pool)
    if first <= end and begin <= last:
        return False
    return all(task.ended for task in view.tasks_of_node(node.id))


def _free_subnets(view: View, pool: str, count: int) -> list[str]:
    """Return `count` free subnets of the pool, or as many as there are."""
    pool_network = network_of(pool)
    if not isinstance(pool_network, IPv4Network) or pool_network.prefixlen > SMALL_PREFIX:
        return []
    others = (network for network in view.networks() if not network.spec.ingress)
    held = (*held_by_networks(others), *held_by_nodes(view.nodes()), *held_by_mesh(view))
    taken = list(map(_span, (ingress_service_range(pool), *dict(held))))
    found: list[str] = []

    def find(routes: Iterable[AnyNetwork]) -> bool | None:
        spans = sorted([*taken, *map(span_of, [*routes, *map(network_of, found)])])
        found.extend(islice(_split_pool(pool_network, spans), count - len(found)))
        return len(found) == count or None

    find_avoiding_routes(routes_of(view, 4), find)
    return found


@lru_cache(maxsize=MANY_NODES + 1000)
def _span(subnet: str) -> Span:
    """Each new node is compared with all others, so their subnets are parsed once."""
    return span_of(network_of(subnet))


def _split_pool(pool: IPv4Network, spans: Sequence[Span]) -> Iterator[str]:
    """Yield a pool's free subnets, large ones first; see `MANY_NODES`."""
    size = min(max(pool.prefixlen + SUBNET_COUNT_BITS, LARGE_PREFIX), SMALL_PREFIX)
    if size == SMALL_PREFIX or pool.num_addresses >= MANY_NODES << 32 - size:
        yield from free_subnets(pool, size, spans)
        return
    first, second = pool.subnets()
    yield from free_subnets(first, size, spans)
    yield from free_subnets(second, SMALL_PREFIX, spans)
