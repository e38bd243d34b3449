"""Rebalancing: moves tasks of services with the label `shoal.rebalance` to emptier nodes. Pure.

Runs per service, and only marks a task (`Task.moves`); the orchestrator then replaces it in the
update order, and the scheduler picks the node. One task moves at a time, and only if that
improves the spread, so rebalancing converges. Nothing moves during an update, while a task is
not running, or until tasks and nodes have been stable for a while, so a flapping node attracts
no tasks.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta

import msgspec
from msgspec.structs import replace

from manager.orchestration.scheduler.app_nodes import AppNodes
from manager.orchestration.scheduler.filters import demand_of
from manager.orchestration.scheduler.nodeinfo import Load
from manager.orchestration.scheduler.pipeline import refusal, relevant_filters
from manager.orchestration.scheduler.sidecars import SidecarPlacement
from manager.orchestration.scheduler.spread import label_readers
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, has_local_data
from manager.serving import gets_requests
from manager.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import is_rebalanced
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.objects import Node, Task
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState

STABLE_FOR = timedelta(seconds=30)
"""How long tasks must have run, and nodes been unchanged, before a task moves."""

LabelReader = Callable[[Node], str]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark the one task of a service whose move improves the spread most."""
    del ids
    service = view.service(ServiceID(key))
    if service is None or service.update is not None or not is_rebalanced(service.spec):
        return NOTHING
    tasks = [task for task in view.tasks_of_service(service.id) if task.wanted]
    if not tasks or any(task.moves or not gets_requests(view, task) for task in tasks):
        return NOTHING
    if has_local_data(view, tasks[0]):  # the spec shows no VOLUME, and no plugin's scope
        return NOTHING
    if AppNodes(view).has_rules(tasks[0]):  # its new task might return to the same node
        return NOTHING
    counts: dict[NodeID, int] = {}
    for task in tasks:
        if task.node_id is not None:
            counts[task.node_id] = counts.get(task.node_id, 0) + 1
    candidates = _suitable_for_sidecars(view, tasks, _candidates(view, tasks[0], counts))
    readers = (*label_readers(service.spec.task_template.placement), _node_id)
    nodes = [node for node in view.nodes() if node.id in candidates or node.id in counts]
    if _node_to_relieve(nodes, counts, candidates, readers) is None:
        return NOTHING
    since = max(task.status.timestamp for task in tasks) + STABLE_FOR
    stable = {node for node, changed in candidates.items() if changed + STABLE_FOR <= now}
    source = _node_to_relieve(nodes, counts, stable, readers) if since <= now else None
    if source is None:
        changing = (changed + STABLE_FOR for changed in candidates.values())
        return Decision(
            wake_at=min((at for at in (since, *changing) if at > now), default=None)
        )
    last = max((t for t in tasks if t.node_id == source.id), key=lambda t: (t.created_at, t.id))
    why = f"another node has fewer tasks of the service than {source.hostname or source.id}"
    return Decision(groups=(Group((Update(replace(last, moves=why, updated_at=now)),), why),))


def _node_id(node: Node) -> str:
    return node.id


def _candidates(
    view: View, task: Task, counts: Mapping[NodeID, int]
) -> Mapping[NodeID, datetime]:
    """Return the nodes that can take another such task, with their last change times.

    Nodes where such a task has failed are excluded: the scheduler may avoid them, which would
    move the task repeatedly for nothing.
    """
    load = Load(view)
    demand = demand_of(task.service_spec, counts)
    filters = relevant_filters(demand)
    failed = {
        other.node_id
        for other in view.tasks_of_service(task.service_id)
        if other.status.state in (TaskState.FAILED, TaskState.REJECTED)
        and other.spec_version == task.spec_version
    }
    return {
        node.id: node.updated_at
        for node in view.nodes()
        if node.id not in failed and refusal(demand, node, load, filters) is None
    }


def _suitable_for_sidecars(
    view: View, tasks: Sequence[Task], candidates: Mapping[NodeID, datetime]
) -> Mapping[NodeID, datetime]:
    """Filter `candidates` to nodes that can also run the service's sidecars."""
    if is_sidecar(tasks[0].service_spec):
        return {}
    if not view.sidecars_of(tasks[0].service_spec.name):
        return candidates
    placement = SidecarPlacement(view, Load(view), VolumeHosts(view), AppNodes(view))
    suitable = set(candidates).intersection(*map(placement.suitable_nodes, tasks))
    return {node: changed for node, changed in candidates.items() if node in suitable}


class _Part(msgspec.Struct):
    """Nodes with the same value of a spread label, or one node, and their number of tasks."""

    nodes: list[Node]
    tasks: int


def _node_to_relieve(
    nodes: Sequence[Node],
    counts: Mapping[NodeID, int],
    candidates: Iterable[NodeID],
    readers: Sequence[LabelReader],
) -> Node | None:
    """Return the node to move a task from; None if no move improves the spread.

    A move helps if one part has at least two more tasks than another part that can take one. A
    part is all nodes with the same value of a spread label, or a single node at the lowest
    level. Balanced parts are searched recursively.
    """
    if not readers:
        return None
    candidates = frozenset(candidates)
    parts: dict[str, _Part] = {}
    for node in nodes:
        part = parts.setdefault(readers[0](node), _Part([], 0))
        part.nodes.append(node)
        part.tasks += counts.get(node.id, 0)
    possible = [
        part.tasks for part in parts.values() if any(n.id in candidates for n in part.nodes)
    ]
    full = max(parts.values(), key=lambda part: part.tasks, default=None)
    if full is not None and possible and full.tasks - min(possible) > 1:
        return max(full.nodes, key=lambda node: counts.get(node.id, 0))
    for part in parts.values():
        found = _node_to_relieve(part.nodes, counts, candidates, readers[1:])
        if found is not None:
            return found
    return None
