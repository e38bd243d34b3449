"""Makes a slot of an app's start-first update stop first, if nothing else can work. Pure.

The pending new task is exchanged for one of a stop-first update (`image_first`), which may take
the old task's ports and reservations. No spec changes, so each slot and each update tries
start-first again. Runs after the scheduler, for all pending tasks.
"""

from collections.abc import Callable
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.slots.transitions import (
    Order,
    can_keep,
    remove,
)
from manager.orchestration.slots.transitions import successor as successor_of
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay
from manager.orchestration.tasks.slots import slot_key_of
from manager.orchestration.tasks.update_rules import starts_first
from manager.state.serving import is_deployed_app
from manager.state.slot_marks import is_prepared_first
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Create, Decision, Group, Update
from shoal.model.ids import IdSource
from shoal.model.objects import Task, UpdatedSlot
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

FitsOnlyInPlace = Callable[[View, Task, datetime], bool]
"""Tells whether a stop-first task gets a node, while none beside its old task is coming."""


def decide(
    view: View, key: str, now: datetime, ids: IdSource, *, fits_only_in_place: FitsOnlyInPlace
) -> Decision:
    """Exchange a new task that fits only in the place of the task that it replaces.

    One at a time, since all may count on the same free room. The exchange wakes the row again.
    """
    del key
    for task in filter(_may_lack_room, view.pending_tasks()):
        service = view.service(task.service_id)
        if service is None or not is_deployed_app(view, app_of(service.spec.labels)):
            continue
        make = TaskMaker(view, service, now, ids)
        successor = _stop_first_successor(make, task)
        if successor is not None and fits_only_in_place(view, successor, now):
            return Decision(groups=(_exchange(make, task, successor),))
    return NOTHING


def _may_lack_room(task: Task) -> bool:
    return (
        task.status.state is TaskState.PENDING
        and parse_cause(task.status.err).find(Why.NOT_ENOUGH, Why.PORT_IN_USE) is not None
        and not is_prepared_first(task)
        and not is_sidecar(task.service_spec)
    )


def _stop_first_successor(make: TaskMaker, task: Task) -> Task | None:
    """Return the substitute for the new task of a start-first update; None for other tasks."""
    view, slot_key = make.view, slot_key_of(task)
    old = view.task(task.replaces) if task.replaces is not None else None
    if old is None or not old.wanted or old.status.state is not TaskState.RUNNING:
        return None
    is_update = make.is_outdated(old) and not make.is_outdated(task)
    if not (is_update and can_keep(view, old) and starts_first(view, make.service, slot_key)):
        return None
    created = successor_of(
        make, old, Order.PREPARE_FIRST, delay=end_of_delay(task, make.now) - make.now
    )
    assert isinstance(created.object, Task)  # noqa: S101 - narrows the type of a change
    return created.object


def _exchange(make: TaskMaker, task: Task, successor: Task) -> Group:
    """Remove the pending task, and let the updater watch its successor instead."""
    service, progress = make.service, make.service.update
    if progress is not None:
        slots = tuple(
            UpdatedSlot(task=successor.id, begun_at=make.now) if slot.task == task.id else slot
            for slot in progress.slots
        )
        progress = replace(progress, slots=slots)
    changes = (
        Update(replace(service, update=progress, updated_at=make.now)),
        *remove([task], "it does not fit beside the old task", make.now),
        Create(successor),
    )
    return Group(changes, reason="only stop-first can work", unchanged_statuses=(task.id,))
