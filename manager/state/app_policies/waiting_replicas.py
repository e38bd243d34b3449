"""Decides which replicas wait for an absent node, and so do not hold up an update. Pure.

A node is absent if it is down, drained or paused. One that is silent or reboots is not: it
returns or is marked down soon, and an update waits for that. The decision needs no record, so
it also covers a node that goes down during the update.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from manager.state.node_fit import filters
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import filters_once_ready, refusal
from manager.state.serving import gets_requests, is_down, is_on_down_node
from manager.state.view import View, creation_order, is_shutting_down
from shoal.model.apps.members.label import has_member_replicas
from shoal.model.defaults import is_global, is_job, replicas_of, update_rule
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import StoredCause, Why, parse_cause

_PINS = (Why.WAITS_FOR_VOLUME, Why.WAITS_FOR_PATH, Why.WAITS_FOR_NODE)
_FULL = (Why.NOT_ENOUGH, Why.PORT_IN_USE, Why.MAX_REPLICAS)


class WaitingReplicas(NamedTuple):
    """The tasks of a service's current spec that are excused, and the nodes that they wait for.

    A global service may wait for a node without having such a task. `risks_majority`: nobody is
    excused, because the replicas are the members of a cluster and cannot spare another one.
    """

    tasks: Sequence[Task] = ()
    nodes: Sequence[Node] = ()
    risks_majority: bool = False


NOBODY = WaitingReplicas()


def waiting_replicas(
    view: View,
    service: Service,
    is_outdated: Callable[[Task], bool],
    may_all_wait: Callable[[], bool],
) -> WaitingReplicas:
    """Return the replicas that only an absent node keeps from running.

    A service without a task on another node shows nothing about its release, so it is excused
    only if `may_all_wait`.
    """
    spec = service.spec
    tasks = [task for task in view.tasks_of_service(service.id) if not task.ended]
    if is_global(spec):
        found = _of_global_service(view, service, tasks, is_outdated)
    else:
        found = _of_replicas(view, spec, tasks, is_outdated)
    if not found.nodes or is_job(spec):
        return NOBODY
    if not has_present_task(view, service):
        serves = any(gets_requests(view, task) for task in tasks)  # on a paused node
        return found if not serves and may_all_wait() else NOBODY
    stops_more = any(is_outdated(task) and gets_requests(view, task) for task in tasks)
    if stops_more and _loses_majority(view, spec, tasks, found):
        return WaitingReplicas(risks_majority=True)
    return found


def is_absent(view: View, node: Node) -> bool:
    """Whether a node takes no tasks until someone repairs or activates it."""
    if node.spec.availability != Availability.ACTIVE:
        return True
    return is_down(node) and not is_shutting_down(view, node.id)


def has_present_task(view: View, service: Service) -> bool:
    """Whether a service has a task, of any spec, on a node that is not absent."""
    tasks = view.tasks_of_service(service.id)
    return any(task.wanted and _is_present(view, task) for task in tasks)


def awaited_silent_node(view: View, task: Task) -> Node | None:
    """Return a node in its grace period that meets the constraints of a task without a node."""
    if task.status.state is not TaskState.PENDING:
        return None
    demand, load = filters.demand_of(task.service_spec, {}), Load(view)
    silent = (
        node
        for node in view.nodes()
        if node.lost_since is not None and not (is_down(node) or is_absent(view, node))
    )
    return next((n for n in silent if filters.constraints(demand, n, load) is None), None)


def _is_present(view: View, task: Task) -> bool:
    node = view.node(task.node_id) if task.node_id is not None else None
    return node is not None and not task.ended and not is_absent(view, node)


def _of_global_service(
    view: View, service: Service, tasks: Sequence[Task], is_outdated: Callable[[Task], bool]
) -> WaitingReplicas:
    if not (absent := [node for node in view.nodes() if is_absent(view, node)]):
        return NOBODY
    demand, load = filters.demand_of(service.spec, {}), Load(view)
    nodes = [node for node in absent if filters.constraints(demand, node, load) is None]
    away = [task for task in tasks if task.wanted and not _is_present(view, task)]
    stuck = [
        task
        for task in away
        if task.status.state < TaskState.RUNNING and not is_outdated(task)
        if task.status.state is TaskState.PENDING or is_on_down_node(view, task)
    ]
    if has_present_task(view, service):
        behind = {task.node_id for task in (*stuck, *filter(is_outdated, away))}
        nodes = [node for node in nodes if node.id in behind]
    return WaitingReplicas(stuck, nodes)


def _of_replicas(
    view: View, spec: ServiceSpec, tasks: Sequence[Task], is_outdated: Callable[[Task], bool]
) -> WaitingReplicas:
    """Return the pending tasks for which the absent nodes have room, the oldest first.

    A slot that still has a task on another node could run before, and is not excused.
    """
    pending = [
        task
        for task in tasks
        if task.wanted and task.status.state is TaskState.PENDING and task.status.err
    ]
    if not pending:
        return NOBODY
    present = {task.slot for task in tasks if _is_present(view, task)}
    pending = [task for task in pending if task.slot not in present and not is_outdated(task)]
    slots = {task.slot for task in pending}
    excused: list[Task] = []
    nodes: dict[NodeID, Node] = {}
    with ExitStack() as stack:
        room = _Room(view, spec)
        for task in (task for task in tasks if task.status.state >= TaskState.ASSIGNED):
            if task.wanted and task.slot not in slots:
                room.count(task)
            elif not _is_present(view, task):
                stack.enter_context(room.load.without_resources_of(task))
        for task in sorted(pending, key=creation_order):
            if found := room.awaited_nodes(task):
                excused.append(task)
                nodes |= {node.id: node for node in found}
    return WaitingReplicas(excused, list(nodes.values()))


class _Room:
    """Places the pending tasks of one spec as if all nodes took tasks."""

    def __init__(self, view: View, spec: ServiceSpec) -> None:
        self._view = view
        self._tasks_per_node = Counter[NodeID]()
        self._demand = filters.demand_of(spec, self._tasks_per_node)
        self._filters = filters_once_ready(self._demand)
        self._found: dict[str, list[Node]] = {}
        self.load = Load(view)

    def count(self, task: Task) -> None:
        self._tasks_per_node[NodeID(task.node_id or "")] += 1

    def awaited_nodes(self, task: Task) -> Sequence[Node]:
        """Return the absent node that would take a task, and reserve its room there.

        A sidecar waits for the nodes that its owner waits for.
        """
        if task.status.err not in self._found:
            self._found[task.status.err] = self._candidates(parse_cause(task.status.err))
        nodes = self._found[task.status.err]
        if parse_cause(task.status.err).kind is Why.WAITS_FOR_OWNER:
            return nodes
        if (node := next(filter(self._fits, nodes), None)) is None:
            return ()
        demand = self._demand
        self.load.place(task, self.load.claim(node, demand.resources, demand.host_ports))
        self._tasks_per_node[node.id] += 1
        return (node,)

    def _candidates(self, cause: StoredCause) -> list[Node]:
        """Return the absent nodes that a task with this error may wait for."""
        view = self._view
        if cause.kind is Why.WAITS_FOR_OWNER:
            return _awaited_by_owner(view, cause)
        nodes = list(view.nodes()) if cause.kind in (Why.NO_SUITABLE_NODE, *_PINS) else []
        if cause.kind in _PINS:
            names = {name for name, _ in cause.refusals}
            nodes = [node for node in nodes if names & {node.name, node.hostname}]
        # The scheduler has yet to see that a task has ended, or a node is about to return.
        if any(
            self._fits(node)
            and (cause.find(*_FULL) or filters.ready(self._demand, node, self.load))
            for node in nodes
            if not is_absent(view, node)
        ):
            return []
        return [node for node in nodes if is_absent(view, node)]

    def _fits(self, node: Node) -> bool:
        return refusal(self._demand, node, self.load, self._filters) is None


def _awaited_by_owner(view: View, cause: StoredCause) -> list[Node]:
    while cause.inner is not None and cause.inner.kind is Why.WAITS_FOR_OWNER:
        cause = cause.inner
    if cause.inner is None or (owner := view.service_named(cause.subject)) is None:
        return []
    tasks = [
        task
        for task in view.tasks_of_service(owner.id)
        if not task.ended and parse_cause(task.status.err).kind is not Why.WAITS_FOR_OWNER
    ]
    return list(_of_replicas(view, owner.spec, tasks, lambda _: False).nodes)


def _loses_majority(
    view: View, spec: ServiceSpec, tasks: Sequence[Task], waiting: WaitingReplicas
) -> bool:
    """Whether the replicas are members that have a majority, which an update would end."""
    if is_global(spec) or not has_member_replicas(spec):
        return False
    serving = {task.slot for task in tasks if gets_requests(view, task)}
    down = sum(task.slot not in serving for task in waiting.tasks)
    spare, at_once = (replicas_of(spec) - 1) // 2, update_rule(spec).parallelism
    return 0 < at_once <= spare and down <= spare < down + at_once
