"""Whether services could ever run on one node, whatever else runs there."""

from collections.abc import Sequence

from manager.apps.plan.placement.members import Member
from manager.state.node_fit.filters import demand_of
from manager.state.view import View
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.host_paths import concurrent_tasks


def why_too_many(view: View, members: Sequence[Member]) -> str:
    """Return why no node can hold the tasks of all these services; "" if one can."""
    ports: list[tuple[str, int]] = []
    nano_cpus = memory_bytes = 0
    for member in members:
        demand = demand_of(member.spec, {})
        tasks = 1 if SCALE_LABEL in member.spec.labels else concurrent_tasks(member.spec)
        ports += demand.host_ports if tasks else ()
        nano_cpus += tasks * demand.resources.nano_cpus
        memory_bytes += tasks * demand.resources.memory_bytes
    if len(set(ports)) < len(ports):
        return "they have the same host port"
    nodes = map(view.node, frozenset.intersection(*(member.allowed for member in members)))
    sizes = [node.description.resources for node in nodes if node and node.description]
    fits = (nano_cpus <= has.nano_cpus and memory_bytes <= has.memory_bytes for has in sizes)
    return "" if not sizes or any(fits) else "together they reserve more than a node has"
