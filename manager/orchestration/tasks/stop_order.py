"""Keeps a task running while the tasks that depend on it leave the same node. Pure.

A task that is told to stop gets no new connections, so its agent could not keep this order
alone. The order covers only what a drain or shutdown stops: a dependent that stays, or runs on
another node, must survive a restart of its dependency anyway.
"""

from collections.abc import Container
from datetime import datetime, timedelta

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.slots import unreachable, why_it_must_leave
from manager.state.app_policies.dependencies import stop_order
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.serving import gets_requests
from manager.state.sidecars import is_blocked
from manager.state.stop_times import stop_time
from manager.state.view import View, is_shutting_down
from shoal.model.apps.versions import app_of
from shoal.model.ids import TaskID
from shoal.model.objects import Node, Task
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import Availability, TaskState

PATIENCE = timedelta(minutes=2)
"""How long a task waits while none of its dependents stops, as when their successors hang."""
PATIENCE_AT_SHUTDOWN = timedelta(seconds=40)
"""The wait in all once the machine shuts down. It leaves the task time for its own move."""


def is_being_emptied(view: View, node: Node) -> bool:
    return node.spec.availability == Availability.DRAIN or is_shutting_down(view, node.id)


def dependents_of(view: View, task: Task) -> list[Task]:
    """Return the tasks on a task's node that need it, including those that have ended.

    They do not need it if its service also serves on another node.
    """
    name, app = task.service_spec.name, app_of(task.service_spec.labels)
    if not app or task.node_id is None or task.status.state is not TaskState.RUNNING:
        return []
    clients = {client for client, later in stop_order(view, app).items() if name in later}
    replicas = view.tasks_of_service(task.service_id) if clients else ()
    if any(other.node_id != task.node_id and gets_requests(view, other) for other in replicas):
        return []
    return [t for t in view.tasks_of_node(task.node_id) if t.service_spec.name in clients]


def has_container(task: Task) -> bool:
    """Whether the task's program may be running."""
    return task.status.state >= TaskState.STARTING and not task.ended


def end_of_wait(
    view: View, task: Task, now: datetime, also_leaving: Container[TaskID] = ()
) -> datetime | None:
    """Return until when a task that must leave its node runs on; None if it may stop now.

    Each dependent stops only once, and the node gets no new ones, so the wait has an end.
    """
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is None or unreachable(view, task) or not is_being_emptied(view, node):
        return None
    dependents = dependents_of(view, task)
    stopped = [t for t in dependents if not t.wanted and not is_in_future(t.updated_at, now)]
    ends = {t.id: t.updated_at + stop_time(view, t.service_spec) for t in stopped}
    limits = [ends[t.id] + PATIENCE for t in stopped if has_container(t)]
    running = (t for t in dependents if t.wanted and has_container(t))
    if any(t.id in also_leaving or _is_leaving(view, t) for t in running):
        record = view.keyed(NodeShutdown, node.id)
        since = node.updated_at if record is None else record.began_at or record.created_at
        if record is not None and record.began_at is not None:
            limit = since + PATIENCE_AT_SHUTDOWN
        else:
            limit = max([since, *ends.values()]) + PATIENCE
        if not is_in_future(since, now):
            limits.append(limit)
    return max((limit for limit in limits if now < limit), default=None)


def _is_leaving(view: View, task: Task) -> bool:
    """A start-first task stays if its successor finds no node, or fails."""
    successors = (t for t in view.tasks_of_service(task.service_id) if t.replaces == task.id)
    return why_it_must_leave(view, task) is not None and not any(
        (t.wanted and is_blocked(t)) or ended_by_itself(t) for t in successors
    )
