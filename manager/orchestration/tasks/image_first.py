"""Keeps the old task of a stop-first update until the new one's node has its images. Pure.

The updater creates the new task with the desired state READY, so its agent pulls the images and
creates the container. `decide`, keyed by service, then stops the old task, and
`task_restarts.decide` starts the new one after that. A failed pull fails the new task while the
old one still runs.
"""

from collections.abc import Callable, Container, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay
from manager.orchestration.tasks.slots import (
    SlotKey,
    slot_key_of,
    stopping,
    unreachable,
    why_it_must_leave,
)
from manager.state.capabilities import has_capability, managers_have
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.capabilities import Capability
from shoal.model.changes import NOTHING, Create, Decision, Group, Update
from shoal.model.ids import IdSource, ServiceID, TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why

Obstructed = Callable[[View, Sequence[Task], datetime], Container[TaskID]]
"""Returns those pending tasks that may get a node only after their old tasks have stopped."""


def can_keep(view: View, old: Task) -> bool:
    """Whether a running task can be kept."""
    # COMPAT(peer 0.4): A leader before 0.5 would start the new one beside it.
    node = view.node(old.node_id) if old.node_id is not None else None
    return (
        node is not None
        and why_it_must_leave(view, old) is None
        and has_capability(view, node, Capability.IMAGE_FIRST)
        and managers_have(view, Capability.IMAGE_FIRST)
    )


def create_beside(
    make: TaskMaker, slot_key: SlotKey, old: Task, delay: timedelta = timedelta()
) -> Create:
    """Return a slot's new task, which is prepared while the old one runs."""
    created = make.create(slot_key, old, delay=delay, reason=Why.IMAGE_FIRST().text)
    return Create(replace(created.object, desired_state=TaskState.READY))


def decide(
    view: View, key: str, now: datetime, ids: IdSource, *, obstructed: Obstructed
) -> Decision:
    """Stop the old tasks of a service whose successors need nothing else."""
    service = view.service(ServiceID(key))
    if service is None:
        return NOTHING
    make = TaskMaker(view, service, now, ids)
    pairs = [
        (task, old)
        for task in view.tasks_of_service(service.id)
        if (old := kept_predecessor(view, task)) is not None
        if not (task.ended or make.is_outdated(task)) and make.is_outdated(old)
        if _may_await_stop(view, task)
    ]
    pending = [task for task, _ in pairs if task.status.state is TaskState.PENDING]
    in_need = obstructed(view, pending, now) if pending else ()
    groups: list[Group] = []
    wakes: list[datetime] = []
    for task, old in pairs:
        if task.status.state is TaskState.PENDING and task.id not in in_need:
            continue
        if (due := end_of_delay(task, now)) > now:
            wakes.append(due)
            continue
        released = Update(replace(task, start_after=now, updated_at=now))
        groups.append(
            Group(
                (make.stop(old, "replaced by an update"), released),
                reason="its successor is prepared",
                unchanged_objects=(service.id,),
                unchanged_statuses=(task.id,),
            )
        )
    return Decision(groups=tuple(groups), wake_at=min(wakes, default=None))


def _may_await_stop(view: View, task: Task) -> bool:
    """Whether the new task is prepared, or gets no IP address or node.

    An earlier successor that is still stopping may be the obstacle, instead of the old task.
    """
    if task.status.state >= TaskState.ASSIGNED:
        return task.status.state >= TaskState.READY and why_it_must_leave(view, task) is None
    return bool(task.status.err) and not any(
        stopping(other) and not unreachable(view, other)
        for other in view.tasks_of_service(task.service_id)
        if slot_key_of(other) == slot_key_of(task)
    )
