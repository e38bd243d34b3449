"""Runs the filters over nodes, and explains why no node is suitable. Pure."""

from collections import Counter
from collections.abc import Sequence

from manager.state.node_fit.filters import (
    NODE_FILTERS,
    Demand,
    Filter,
    constraints,
    host_port,
    max_replicas,
    platform,
    plugins,
    ready,
    resources,
    subnet,
)
from manager.state.node_fit.nodeinfo import Load
from shoal.model.objects import Node
from shoal.model.stored_causes import StoredCause, Why

ENOUGH_NODES = 500
"""Stop filtering after this many suitable nodes; resume if they fill up."""


def relevant_filters(demand: Demand) -> tuple[Filter, ...]:
    """Return the filters that apply to these tasks, in order."""
    wanted = demand.resources
    asked: dict[Filter, bool] = {
        ready: True,
        subnet: True,
        resources: bool(wanted.nano_cpus or wanted.memory_bytes or wanted.generic_resources),
        constraints: bool(demand.constraints or demand.invalid_placement),
        platform: bool(demand.platforms),
        plugins: bool(demand.plugins),
        host_port: bool(demand.host_ports),
        max_replicas: bool(demand.max_replicas),
    }
    return tuple(node_filter for node_filter in NODE_FILTERS if asked[node_filter])


def filters_once_ready(demand: Demand) -> tuple[Filter, ...]:
    """Return the filters that tell whether a node suits the tasks once it takes tasks again."""
    return tuple(check for check in relevant_filters(demand) if check is not ready)


def refusal(
    demand: Demand, node: Node, load: Load, filters: Sequence[Filter]
) -> StoredCause | None:
    """Return why a node cannot run the tasks; None if it can."""
    for node_filter in filters:
        if (why := node_filter(demand, node, load)) is not None:
            return why
    return None


def explain(refusals: Sequence[StoredCause]) -> StoredCause:
    """Return one cause with all refusals, counted, the most frequent first."""
    ranked = sorted(Counter(refusals).items(), key=lambda entry: (-entry[1], entry[0].text))
    counted = tuple((f"{count} of {len(refusals)}", why) for why, count in ranked)
    return Why.NO_SUITABLE_NODE(refusals=counted) if counted else Why.NO_NODES()
