"""Restarts: replace tasks of a slot that ended, or whose node is lost or drained. Pure.

Each service mode calls `heal` for every slot that it keeps. `decide` starts held (READY) tasks
once their restart delay is over and the task that they replace has stopped. The old task gets
its stop grace period, unless its node is down. If it writes to the new task's data, it gets all
the time that it takes.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

import msgspec

from manager.orchestration.restarts.lost_tasks import (
    awaits_report_until,
    create_successor,
    has_successor,
    lost_task_to_keep,
)
from manager.orchestration.tasks.clock_skew import last_change_of
from manager.orchestration.tasks.image_first import create_beside
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay, final_desired_state
from manager.orchestration.tasks.slots import (
    SlotKey,
    is_finished,
    stopping,
    unreachable,
    why_it_must_leave,
)
from manager.orchestration.tasks.start_first_pairs import is_running, tasks_to_stop
from manager.orchestration.tasks.update_rules import starts_first
from manager.orchestration.updates.app_rollbacks import backoff, is_restoring
from manager.state.lifecycle.job_runs import awaited_run, is_unattended_run
from manager.state.lifecycle.restart_policy import (
    ended_by_itself,
    ended_with_owner,
    may_restart,
)
from manager.state.sidecars import why_owner_is_gone
from manager.state.slot_marks import is_prepared_first, kept_predecessor
from manager.state.start_failures import is_blamed_on_node, start_error
from manager.state.stop_times import stop_limit
from manager.state.view import View, creation_order, has_claimed_anonymous_volume
from manager.state.writer_handover import former_writer, inherits_data
from shoal.model.changes import NOTHING, Change, Decision, Group, Update
from shoal.model.defaults import moves_start_first, restart_rule
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Task
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, ended_with_host

TOO_MANY = "one task too many in its slot"


def heal(make: TaskMaker, slot_key: SlotKey, tasks: Sequence[Task]) -> list[Group]:
    """Return the changes, if any, that give a slot a running task."""
    if not _may_need_change(make.view, tasks) or awaits_report_until(make, tasks) is not None:
        return []
    if any(task.wanted and is_unattended_run(make.view, task) for task in tasks):
        return []
    lost = lost_task_to_keep(make, tasks)
    others = [task for task in tasks if task is not lost]
    if lost is None or has_successor(make, lost, others):
        return _heal_tasks(make, slot_key, others)
    return create_successor(make, slot_key, lost, others)


def _may_need_change(view: View, tasks: Sequence[Task]) -> bool:
    """False if the slot wants at most one task, which is alive and can stay on its node."""
    wanted = [task for task in tasks if task.wanted]
    return len(wanted) > 1 or any(
        task.ended or why_it_must_leave(view, task) is not None for task in wanted
    )


def _heal_tasks(make: TaskMaker, slot_key: SlotKey, tasks: Sequence[Task]) -> list[Group]:
    delayed = [task for task in tasks if _is_in_restart_delay(task, make.now)]
    if any(task.wanted and not task.ended for task in tasks):
        # An outdated task is not retried while another task of the slot is alive.
        delayed = [task for task in delayed if not make.is_outdated(task)]
    tasks = [task for task in tasks if task not in delayed]
    to_stop = tasks_to_stop(make, tasks)
    stops = tuple(make.stop(task, to_stop[task.id]) for task in tasks if task.id in to_stop)
    rest = [task for task in tasks if task.id not in to_stop]
    kept = _replace_ended_or_lost(make, slot_key, rest, delayed)
    return [Group(stops, TOO_MANY), *kept] if stops else kept


def _replace_ended_or_lost(
    make: TaskMaker, slot_key: SlotKey, tasks: Sequence[Task], delayed: Sequence[Task]
) -> list[Group]:
    """Replace the slot's tasks that ended or must leave their node."""
    wanted = [task for task in tasks if task.wanted]
    leaving = [task for task in wanted if _must_leave_node(make.view, task)]
    dead = [task for task in wanted if task.ended and task not in leaving]
    if not dead and not leaving:
        return []
    if any(not task.ended and task not in leaving for task in wanted):
        return _finish_replacement(make, slot_key, tasks)
    if not leaving:
        return _restart(make, slot_key, tasks, dead)
    running = _task_to_keep_meanwhile(make, leaving)
    if running is None:
        return _move_to_other_node(make, slot_key, leaving, dead)
    return _replace_start_first(make, slot_key, tasks, running, delayed)


def _is_in_restart_delay(task: Task, now: datetime) -> bool:
    """Whether the task failed during its restart delay, which then still applies.

    Otherwise a task that fails during preparation would be retried without delay.
    """
    held = task.desired_state is TaskState.READY and task.ended
    return held and end_of_delay(task, now) > now


def _must_leave_node(view: View, task: Task) -> bool:
    """Whether the task must leave its node, or was lost with it."""
    lost = not task.ended or task.status.state is TaskState.ORPHANED
    return lost and why_it_must_leave(view, task) is not None


def _finish_replacement(
    make: TaskMaker, slot_key: SlotKey, tasks: Sequence[Task]
) -> list[Group]:
    """Stop a slot's ended tasks; if its live task is outdated, retry the update."""
    dead = [task for task in tasks if task.wanted and task.ended]
    if not dead:
        return []
    changes: list[Change] = [make.stop(task, Why.ENDED().text) for task in dead]
    living = [task for task in tasks if task.wanted and not task.ended]
    last = max(dead, key=creation_order)
    due = len(living) == 1 and make.is_outdated(living[0]) and not make.is_outdated(last)
    delay = _restart_delay(make, last, tasks)
    if due and starts_first(make.view, make.service, slot_key) and delay is not None:
        created = make.create(
            slot_key, living[0], start_first=True, delay=delay, reason=_restart_reason(last)
        )
        changes.append(created)
    elif due and is_prepared_first(last) and delay is not None:
        changes.append(create_beside(make, slot_key, living[0], delay))
    return [Group(tuple(changes), "finish the replacement of a task")]


def _move_to_other_node(
    make: TaskMaker, slot_key: SlotKey, leaving: Sequence[Task], dead: Sequence[Task]
) -> list[Group]:
    """Move tasks to another node at once, regardless of the restart policy."""
    newest = max(leaving, key=creation_order)
    why = why_it_must_leave(make.view, newest) or ""
    changes: list[Change] = [
        make.stop(task, why_it_must_leave(make.view, task) or Why.ENDED().text)
        for task in (*leaving, *dead)
    ]
    if not slot_key[1]:
        reason = f"replaces task {newest.id}: {why}"
        changes.append(make.create(slot_key, make.task_to_wait_for(newest), reason=reason))
    return [Group(tuple(changes), reason=why)]


def _replace_start_first(
    make: TaskMaker,
    slot_key: SlotKey,
    tasks: Sequence[Task],
    running: Task,
    delayed: Sequence[Task],
) -> list[Group]:
    """Replace a task that must leave its node, keeping it until the new one runs.

    If a replacement has already failed, the restart policy and its delay apply. Otherwise
    replacements would be created as fast as they fail.
    """
    why = why_it_must_leave(make.view, running) or ""
    changes: list[Change] = [
        make.stop(task, why_it_must_leave(make.view, task) or Why.ENDED().text)
        for task in tasks
        if task.wanted and task is not running
    ]
    ends = [
        task
        for task in tasks
        if task.replaces == running.id and ended_by_itself(task) and not make.is_outdated(task)
    ]
    delay = _restart_delay(make, ends[-1], tasks) if ends else timedelta()
    if not delayed and delay is not None:
        reason = f"replaces task {running.id}: {why}"
        changes.append(
            make.create(slot_key, running, start_first=True, delay=delay, reason=reason)
        )
    return [Group(tuple(changes), reason=why)] if changes else []


def _task_to_keep_meanwhile(make: TaskMaker, leaving: Sequence[Task]) -> Task | None:
    """Return the task to keep running during a start-first move, if any."""
    service = make.service
    if not moves_start_first(service.spec) or has_claimed_anonymous_volume(make.view, service):
        return None
    running = [
        task
        for task in leaving
        if task.slot and is_running(make, task) and not why_owner_is_gone(make.view, task)
    ]
    return max(running, key=creation_order, default=None)


def _restart(
    make: TaskMaker, slot_key: SlotKey, tasks: Sequence[Task], dead: Sequence[Task]
) -> list[Group]:
    """Replace the last ended task after the restart delay, if the restart policy allows it.

    The newest task is chosen, preferring up-to-date tasks over outdated ones.
    """
    newest = max(dead, key=lambda task: (not make.is_outdated(task), creation_order(task)))
    changes: list[Change] = [make.stop(task, Why.ENDED().text) for task in dead]
    if (delay := _restart_delay(make, newest, tasks)) is not None:
        # The delay throttles crash loops, so it is skipped after a reboot.
        has_rebooted = (
            ended_with_host(newest.status.err) and newest.created_at + delay <= make.now
        )
        if has_rebooted or ended_with_owner(newest) or _is_on_drained_node(make.view, newest):
            delay = timedelta()
        changes.append(
            make.create(
                slot_key,
                make.task_to_wait_for(newest),
                delay=delay,
                reason=_restart_reason(newest),
            )
        )
    elif not is_finished(make.view, tasks):
        # Remove the successors that it outlived: as the slot's last tasks, they would cause a
        # restart.
        changes.extend(
            make.remove(task, "the task that it was to replace has ended")
            for task in tasks
            if not task.wanted and creation_order(task) > creation_order(newest)
        )
    return [Group(tuple(changes), reason=_restart_reason(newest))]


def _restart_delay(make: TaskMaker, ended: Task, tasks: Sequence[Task]) -> timedelta | None:
    """Return how long the replacement of an ended task waits; None if it gets none."""
    if ended.wanted and is_blamed_on_node(make.view, ended):
        return timedelta()
    if may_restart(make.view, ended, tasks) or (
        start_error(ended) and is_restoring(make.view, make.service)
    ):
        return max(
            restart_rule(ended.service_spec).delay, backoff(make.view, make.service, make.now)
        )
    return None


def _restart_reason(task: Task) -> str:
    """Return the reason to show for the replacement of an ended task."""
    said = f": {task.status.err}" if task.status.err else ""
    return f"replaces task {task.id}, which is {task.status.state.api_name}{said}"


def _is_on_drained_node(view: View, task: Task) -> bool:
    node = view.node(task.node_id) if task.node_id is not None else None
    return node is not None and node.spec.availability == Availability.DRAIN


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Start tasks waiting in READY once they are due; schedule the next check."""
    del ids
    service = ServiceID(key)
    groups: list[Group] = []
    wakes: list[datetime] = []
    for task in view.tasks_of_service(service):
        if task.desired_state is not TaskState.READY:
            continue
        if not task.ended and (
            kept_predecessor(view, task)
            or _awaits_writer(view, task)
            or awaited_run(view, task)
        ):
            continue
        due = _earliest_start(view, task, now)
        if due <= now:
            groups.append(Group((_start(task, now),), reason="its time to start has come"))
        else:
            wakes.append(due)
    if not groups and not wakes:
        return NOTHING
    return Decision(groups=tuple(groups), wake_at=min(wakes, default=None))


def _awaits_writer(view: View, task: Task) -> bool:
    """Whether a task that this one replaces may still write to its data on its node."""
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is None or task.status.state < TaskState.ASSIGNED:
        return False  # the scheduler waits
    before = view.task(task.replaces) if task.replaces is not None else None
    if before is not None and stopping(before) and inherits_data(view, task, before):
        return True
    return former_writer(view, task, node) is not None


def _earliest_start(view: View, task: Task, now: datetime) -> datetime:
    """Return when a task waiting in READY may start."""
    earliest = end_of_delay(task, now)
    before = view.task(task.replaces) if task.replaces is not None else None
    if before is None or not stopping(before) or unreachable(view, before):
        return earliest
    since = task.created_at
    if is_prepared_first(task):  # the old task was stopped later
        since = max(since, task.start_after or since, last_change_of(before, now))
    return max(earliest, since + stop_limit(view, before.service_spec))


def _start(task: Task, now: datetime) -> Update:
    state = final_desired_state(task.job_iteration is not None)
    return Update(msgspec.structs.replace(task, desired_state=state, updated_at=now))
