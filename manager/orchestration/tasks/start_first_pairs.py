"""Decides which tasks to keep or stop in a slot with more than one wanted task.

Pure. Called by `task_restarts.heal`. A slot has at most two wanted tasks: the running one and,
during an update or a drain, its replacement. A running task that is up to date and can stay on
its node needs no replacement, so it is not disturbed by a reverted update, or by a successor
created while its node was down.
"""

from collections.abc import Mapping, Sequence

from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.sidecar_pairs import is_kept_for_owner, is_kept_for_sidecars
from manager.orchestration.tasks.slots import slot_key_of, unreachable, why_it_must_leave
from manager.orchestration.tasks.update_rules import starts_first
from manager.state.slot_marks import is_replacing_at_once, kept_predecessor, stands_by
from manager.state.view import creation_order
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState


def is_running(make: TaskMaker, task: Task) -> bool:
    """Whether the task was last reported running, on a reachable node."""
    return task.status.state is TaskState.RUNNING and not unreachable(make.view, task)


def can_stay(make: TaskMaker, task: Task) -> bool:
    """Whether a live task is up to date and can stay on its node."""
    return not make.is_outdated(task) and why_it_must_leave(make.view, task) is None


def has_standby(make: TaskMaker, task: Task) -> bool:
    """Whether the task runs, and `standby` decides when the one that it replaces stops."""
    is_of_rollback = is_replacing_at_once(task) and task.wanted
    return is_of_rollback and is_running(make, task) and not make.is_outdated(task)


def tasks_to_stop(make: TaskMaker, tasks: Sequence[Task]) -> Mapping[TaskID, str]:
    """Return the slot's surplus live tasks, each with the reason to stop it."""
    living = [task for task in tasks if task.wanted and not task.ended]
    if len(living) < 2:
        return {}
    running = _running_task(make, living)
    next_task = _next_task(make, living, running)
    standby = running.replaces if running and has_standby(make, running) else None
    return {
        task.id: _stop_reason(make, task, running or next_task)
        for task in living
        if task is not running
        and task is not next_task
        and not (is_running(make, task) and task.id == standby)
        and not (is_running(make, task) and is_kept_for_sidecars(make.view, task))
        and not (is_running(make, task) and is_kept_for_owner(make.view, task))
    }


def _running_task(make: TaskMaker, living: Sequence[Task]) -> Task | None:
    """Return the running task to keep: up to date first, then able to stay, then the oldest."""
    return min(
        (task for task in living if is_running(make, task)),
        key=lambda task: (
            make.is_outdated(task),
            not can_stay(make, task),
            stands_by(task),
            creation_order(task),
        ),
        default=None,
    )


def _next_task(make: TaskMaker, living: Sequence[Task], running: Task | None) -> Task | None:
    """Return the replacement task to keep; None if the running one needs none."""
    if running is not None and can_stay(make, running):
        return None
    next_task = max(
        (task for task in living if not is_running(make, task)),
        key=lambda task: (
            not make.is_outdated(task),
            can_stay(make, task),
            task.status.state >= TaskState.STARTING,
            creation_order(task),
        ),
        default=None,
    )
    if next_task is None or running is None:
        return next_task
    return (
        next_task if can_stay(make, next_task) and _may_join(make, next_task, running) else None
    )


def _may_join(make: TaskMaker, task: Task, running: Task) -> bool:
    """Whether a replacement task may be kept alongside the slot's running task.

    A successor that is still pending when the old task's node returns could be placed on that
    node and use the same volumes. A stop-first update replaces the old task later instead.
    """
    return (
        task.status.state >= TaskState.ASSIGNED
        or kept_predecessor(make.view, task) == running
        or why_it_must_leave(make.view, running) is not None
        or starts_first(make.view, make.service, slot_key_of(task))
    )


def _stop_reason(make: TaskMaker, task: Task, kept: Task | None) -> str:
    leaving = why_it_must_leave(make.view, task)
    if leaving is not None:
        return leaving
    if kept is not None and is_running(make, kept) and not make.is_outdated(kept):
        return f"replaced by task {kept.id}"
    return "more than one task in its slot"
