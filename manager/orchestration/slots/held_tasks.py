"""Decides when a held task, whose desired state is READY, takes its next step. Pure.

It may await a migration, an earlier run of its job, its turn, its restart delay, or the end of
the task before it. The steps themselves are `transitions` of its slot.
"""

from datetime import datetime

from manager.orchestration.slots.states import (
    is_running,
)
from manager.orchestration.slots.transitions import drain_stops, release, start
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.clock_skew import last_change_of
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay
from manager.orchestration.tasks.slots import (
    stopping,
    unreachable,
    why_it_must_leave,
)
from manager.state.app_policies.job_runs import awaited_run
from manager.state.app_policies.migration_turns import awaited_migration
from manager.state.sidecars import is_blocked
from manager.state.slot_marks import is_prepared_first, kept_predecessor
from manager.state.stop_times import stop_limit
from manager.state.view import View
from manager.state.writer_handover import former_writer, inherits_data
from shoal.model.changes import NOTHING, Decision, Group
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Task
from shoal.model.states import TaskState


def start_held_tasks(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Take the next step of each of a service's tasks whose desired state is READY."""
    service = view.service(ServiceID(key))
    if service is None:
        return NOTHING
    make, tasks = TaskMaker(view, service, now, ids), view.tasks_of_service(service.id)
    turns = Turns(make)
    steps = (_held_step(make, t, turns) for t in tasks if t.desired_state is TaskState.READY)
    groups = tuple(filter(None, steps))
    return Decision(groups=groups, wake_at=make.wake_at)


def _held_step(make: TaskMaker, task: Task, turns: Turns) -> Group | None:
    """Release the task's predecessor, or else start the task, unless something is awaited.

    A task that has already failed awaits only its delay. Its "start" lets `_restart` see it.
    """
    view = make.view
    if not task.ended:
        if awaited_migration(view, task) or awaited_run(view, task):
            return None
        if (old := kept_predecessor(view, task)) is not None:
            return _release_if_due(make, old, task, turns)
        if _awaits_writer(view, task):
            return None
    is_due = make.has_passed(_earliest_start(make, task))
    if not is_due or _awaits_turn_to_overlap(make, task, turns):
        return None
    return Group((start(make, task),), "its time to start has come")


def _release_if_due(make: TaskMaker, old: Task, new: Task, turns: Turns) -> Group | None:
    is_due = _is_prepared(make, old, new) or (is_blocked(new) and drain_stops(make, old))
    if not (is_due and may_release(make, new, turns)):
        return None
    return Group(
        release(make, old, new),
        reason="its successor is prepared, or its node is drained",
        unchanged_objects=(make.service.id,),
        unchanged_statuses=(new.id,),
    )


def may_release(make: TaskMaker, new: Task, turns: Turns) -> bool:
    """Whether `new` could start once its old task has stopped. If so, it takes its turn."""
    if awaited_migration(make.view, new) is not None:
        return False
    return make.has_passed(end_of_delay(new, make.now)) and turns.admit(new)


def _is_prepared(make: TaskMaker, old: Task, new: Task) -> bool:
    """The scheduler decides about a task that gets no node while the old one runs."""
    if new.status.state < TaskState.READY or why_it_must_leave(make.view, new) is not None:
        return False
    return (make.is_outdated(old) or bool(old.moves)) and not make.is_outdated(new)


def _awaits_turn_to_overlap(make: TaskMaker, task: Task, turns: Turns) -> bool:
    """Whether the start-first successor of an app's outdated task lacks a node or its turn."""
    old = make.view.task(task.replaces) if task.replaces is not None else None
    if task.ended or old is None or not (old.wanted and is_running(make.view, old)):
        return False
    if not (make.is_outdated(old) and turns.apply):
        return False
    return task.status.state < TaskState.ASSIGNED or not turns.take(task)


def _awaits_writer(view: View, task: Task) -> bool:
    """Whether a task that this one replaces may still write to its data. That has no limit."""
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is None or task.status.state < TaskState.ASSIGNED:
        return False  # the scheduler waits
    before = view.task(task.replaces) if task.replaces is not None else None
    if before is not None and stopping(before) and inherits_data(view, task, before):
        return True
    return former_writer(view, task, node) is not None


def _earliest_start(make: TaskMaker, task: Task) -> datetime:
    """Return when the restart delay and the old task's stop grace period are both over."""
    view, earliest = make.view, end_of_delay(task, make.now)
    before = view.task(task.replaces) if task.replaces is not None else None
    if before is None or not stopping(before) or unreachable(view, before):
        return earliest
    since = task.created_at
    if is_prepared_first(task):  # the old task was stopped later
        since = max(since, task.start_after or since, last_change_of(before, make.now))
    return max(earliest, since + stop_limit(view, before.service_spec))
