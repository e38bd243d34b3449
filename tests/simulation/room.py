"""Counts the room on nodes from the tasks' specs, without the scheduler or its totals."""

from collections.abc import Mapping, Sequence

from shoal.model.ids import NodeID
from shoal.model.objects import Node, Task
from shoal.model.states import TaskState
from tests.simulation.specs import host_ports

TasksByNode = Mapping[NodeID, Sequence[Task]]


def uses_room(task: Task) -> bool:
    return task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED


def fits(task: Task, node: Node, others: Sequence[Task]) -> bool:
    """Whether a node has the reservations, ports and a free replica for one more task."""
    has = node.description.resources
    for kind in ("nano_cpus", "memory_bytes"):
        needed = _reserved(task, kind)
        if needed and needed + sum(_reserved(t, kind) for t in others) > getattr(has, kind):
            return False
    ports = host_ports(task.service_spec)
    if any(ports & host_ports(other.service_spec) for other in others):
        return False
    limit = task.spec.placement.max_replicas if task.spec.placement is not None else 0
    return not limit or sum(other.service_id == task.service_id for other in others) < limit


def fit_together(wanted: Sequence[tuple[Task, Sequence[Node]]], present: TasksByNode) -> bool:
    """Whether each task can get one of its nodes. Tries every combination."""
    if not wanted:
        return True
    (task, nodes), *rest = wanted
    return any(
        fits(task, node, present[node.id])
        and fit_together(rest, {**present, node.id: (*present[node.id], task)})
        for node in nodes
    )


def _reserved(task: Task, kind: str) -> int:
    resources = task.spec.resources
    return getattr(resources.reservations, kind) if resources and resources.reservations else 0
