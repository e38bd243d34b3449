"""Runs the filters over nodes, and explains why no node is suitable. Pure."""

from collections.abc import Sequence

from manager.orchestration.scheduler.filters import (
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
from manager.orchestration.scheduler.nodeinfo import Load
from shoal.model.objects import Node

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


def refusal(demand: Demand, node: Node, load: Load, filters: Sequence[Filter]) -> str | None:
    """Return why a node cannot run the tasks; None if it can."""
    for node_filter in filters:
        sentence = node_filter(demand, node, load)
        if sentence is not None:
            return sentence
    return None


def explain(refusals: Sequence[str]) -> str:
    """Return one sentence with all refusals, counted, the most frequent first.

    >>> explain(["node is down", "not enough memory", "not enough memory"])
    'no suitable node (2 of 3: not enough memory; 1 of 3: node is down)'
    """
    if not refusals:
        return "no suitable node (the cluster has no nodes)"
    counts: dict[str, int] = {}
    for sentence in refusals:
        counts[sentence] = counts.get(sentence, 0) + 1
    ranked = sorted(counts.items(), key=lambda entry: (-entry[1], entry[0]))
    parts = [f"{count} of {len(refusals)}: {sentence}" for sentence, count in ranked]
    return f"no suitable node ({'; '.join(parts)})"
