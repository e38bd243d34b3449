"""Finds the new tasks of an update that an old task may keep from a node. Pure."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime

from manager.orchestration.scheduler.replica_limits import ReplicaCounts
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.schedule import SchedulingPass, assigned_nodes
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, pinned_volumes
from manager.state.lifecycle.waiting_replicas import is_absent
from manager.state.node_fit.filters import demand_of, ready
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal, relevant_filters
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Task
from shoal.model.states import TaskState


def obstructed_tasks(view: View, tasks: Sequence[Task], now: datetime) -> set[TaskID]:
    """Return the tasks that get no node now, but may get one once the old tasks have stopped.

    `tasks` are pending tasks of one spec.
    """
    tasks = _fitting_without_old_tasks(view, tasks)
    if not tasks:
        return set()
    groups = SchedulingPass(view, now).schedule_or_report_failure(tasks)
    placed = assigned_nodes(groups, tasks)  # their errors are outdated
    return {task.id for task in tasks if task.id not in placed}


def fits_only_in_place(view: View, task: Task, now: datetime) -> bool:
    """Whether a stop-first task gets a node, and no room beside its old task is coming.

    The task is a substitute for the pending task of a start-first update.
    """
    if not assigned_nodes(SchedulingPass(view, now).schedule_or_report_failure([task]), [task]):
        return False
    coming = _nodes_with_room_soon(view, task)
    return task.node_id not in coming if task.node_id else not coming


def _nodes_with_room_soon(view: View, task: Task) -> set[NodeID]:
    """Return the nodes that suit a task once they are back, or their leaving tasks stop."""
    demand, load = demand_of(task.service_spec, _counts(view, [task])), Load(view)
    filters = [check for check in relevant_filters(demand) if check is not ready]
    all_leaving = _leaving_tasks(view, app_of(task.service_spec.labels))

    def has_room_soon(node: Node) -> bool:
        leaving = [other for other in view.tasks_of_node(node.id) if other.id in all_leaving]
        with ExitStack() as stack:
            for other in leaving:
                stack.enter_context(load.without_resources_of(other))
            is_changing = bool(leaving) or ready(demand, node, load) is not None
            return is_changing and refusal(demand, node, load, filters) is None

    return {n.id for n in view.nodes() if not is_absent(view, n) and has_room_soon(n)}


def _leaving_tasks(view: View, app: str) -> set[TaskID]:
    """Return the tasks that stop, whose successors have a node, or that give way to an app."""
    candidates = {c.candidate for c in view.all_keyed(Canary) if c.app == app and c.gives_way}
    placed = [t for t in view.tasks() if t.status.state >= TaskState.ASSIGNED and not t.ended]
    replaced = {task.replaces for task in placed if task.wanted}
    return {
        task.id
        for task in placed
        if not task.wanted or task.id in replaced or task.service_id in candidates
    }


def _counts(view: View, tasks: Sequence[Task]) -> Mapping[NodeID, int]:
    """Return what counts toward the limit per node, without the tasks that these replace."""
    counts = ReplicaCounts(view, tasks)
    for task in tasks:
        counts.per_node.subtract(counts.replaced_by(task))
    return counts.per_node


def _fitting_without_old_tasks(view: View, tasks: Sequence[Task]) -> list[Task]:
    """Return the tasks that a node suits once the old tasks with refused successors stop.

    Those of other services count too, because two services may swap their ports or nodes. But
    an old task stays if its successor would not fit, and that may keep further ones.
    """
    own = {task.id for task in tasks}
    refused = (new for new in view.pending_tasks() if new.status.err)
    pairs = [(new, old) for new in refused if (old := kept_predecessor(view, new))]
    while True:
        load = Load(view)
        with ExitStack() as stack:
            for _, old in pairs:
                stack.enter_context(load.without_resources_of(old))
            if not (fitting := _fitting(view, tasks, load)):
                return []
            others = (new for new, _ in pairs if new.id not in own)
            fit = {t.id for t in fitting} | {t.id for t in others if _fitting(view, [t], load)}
        stopping = [(new, old) for new, old in pairs if new.id in fit]
        if len(stopping) == len(pairs):
            return fitting
        pairs = stopping


def _fitting(view: View, tasks: Sequence[Task], load: Load) -> list[Task]:
    """Return those pending tasks of one spec that a node suits under this load."""
    nodes = _suitable_nodes(view, tasks, load)
    if nodes and pinned_volumes(view, tasks[0]):
        volumes = VolumeHosts(view)
        tasks = [task for task in tasks if _can_use_volumes(view, volumes, task, nodes)]
    tasks = [task for task in tasks if (task.node_id in nodes if task.node_id else nodes)]
    return [task for task in tasks if not _waits_only_for_others(view, task)]


def _suitable_nodes(view: View, tasks: Sequence[Task], load: Load) -> set[NodeID]:
    demand = demand_of(tasks[0].service_spec, _counts(view, tasks))
    filters = relevant_filters(demand)
    return {n.id for n in view.nodes() if refusal(demand, n, load, filters) is None}


def _waits_only_for_others(view: View, task: Task) -> bool:
    """Whether a task lacks room, and its old task holds only room that no task can get."""
    old = kept_predecessor(view, task)
    node = view.node(old.node_id) if old is not None and old.node_id is not None else None
    if node is None or not is_absent(view, node):
        return False
    return not _suitable_nodes(view, [task], Load(view))


def _can_use_volumes(view: View, volumes: VolumeHosts, task: Task, nodes: set[NodeID]) -> bool:
    """Whether one of the nodes has the task's volumes. A replicated one may move there."""
    required = volumes.required(task, spreads=True)
    plain = (hosts for name, hosts in required.items() if not replicated(view, (name,)))
    return bool(nodes.intersection(*plain))
