"""Finds the new tasks of a stop-first update that an old task may keep from a node. Pure."""

from collections.abc import Sequence
from contextlib import ExitStack
from datetime import datetime

from manager.node_fit.filters import demand_of
from manager.node_fit.nodeinfo import Load
from manager.node_fit.pipeline import refusal, relevant_filters
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.schedule import SchedulingPass, assigned_nodes
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, pinned_volumes
from manager.serving import kept_predecessor
from manager.view import View
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Task


def obstructed_tasks(view: View, tasks: Sequence[Task], now: datetime) -> set[TaskID]:
    """Return the tasks that get no node now, but may get one once the old tasks have stopped.

    `tasks` are pending tasks of one spec.
    """
    nodes = _nodes_without_old_tasks(view, tasks[0])
    if nodes and pinned_volumes(view, tasks[0]):
        volumes = VolumeHosts(view)
        tasks = [task for task in tasks if _can_use_volumes(view, volumes, task, nodes)]
    tasks = [task for task in tasks if (task.node_id in nodes if task.node_id else nodes)]
    if not tasks:
        return set()
    groups = SchedulingPass(view, now).schedule_or_report_failure(tasks)
    placed = assigned_nodes(groups, tasks)  # their errors are outdated
    return {task.id for task in tasks if task.id not in placed}


def _nodes_without_old_tasks(view: View, task: Task) -> set[NodeID]:
    """Return the nodes that suit a task if all old tasks with pending successors stop.

    Those of other services count too, because two services may swap their ports or nodes.
    """
    demand, load = demand_of(task.service_spec, {}), Load(view)
    filters = relevant_filters(demand)
    with ExitStack() as stack:
        for pending in view.pending_tasks():
            if (old := kept_predecessor(view, pending)) is not None:
                stack.enter_context(load.without_resources_of(old))
        return {n.id for n in view.nodes() if refusal(demand, n, load, filters) is None}


def _can_use_volumes(view: View, volumes: VolumeHosts, task: Task, nodes: set[NodeID]) -> bool:
    """Whether one of the nodes has the task's volumes. A replicated one may move there."""
    required = volumes.required(task, spreads=True)
    plain = (hosts for name, hosts in required.items() if not replicated(view, (name,)))
    return bool(nodes.intersection(*plain))
