"""Stops the old task of a stop-first update if the new one gets no node beside it. Pure."""

from collections.abc import Callable, Container, Sequence
from datetime import datetime

from manager.orchestration.slots.transitions import release
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay
from manager.orchestration.tasks.slots import (
    slot_key_of,
    stopping,
    unreachable,
)
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.ids import IdSource, ServiceID, TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState

Obstructed = Callable[[View, Sequence[Task], datetime], Container[TaskID]]
"""Returns those pending tasks that may get a node only after their old tasks have stopped."""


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
    turns = Turns(make)
    groups: list[Group] = []
    wakes: list[datetime] = []
    for task, old in pairs:
        if task.status.state is TaskState.PENDING and task.id not in in_need:
            continue
        if (due := end_of_delay(task, now)) > now:
            wakes.append(due)
            continue
        if not turns.take(task):
            continue
        groups.append(
            Group(
                release(make, old, task),
                reason="its successor is prepared",
                unchanged_objects=(service.id,),
                unchanged_statuses=(task.id,),
            )
        )
    return Decision(groups=tuple(groups), wake_at=min((*wakes, *make.wakes), default=None))


def _may_await_stop(view: View, task: Task) -> bool:
    """Whether the new task gets no IP address or node.

    An earlier successor that is still stopping may be the obstacle, instead of the old task.
    """
    if task.status.state >= TaskState.ASSIGNED:
        return False
    return bool(task.status.err) and not any(
        stopping(other) and not unreachable(view, other)
        for other in view.tasks_of_service(task.service_id)
        if slot_key_of(other) == slot_key_of(task)
    )
