"""Monitors a rolling update's new tasks: which have started, and which have failed. Pure."""

from collections.abc import Container, Sequence
from datetime import datetime, timedelta

import msgspec

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.slots import SlotKey, awaits_reboot, slot_key_of
from manager.state.app_policies.begun_migrations import awaits_slow_owner, has_no_time_limit
from manager.state.app_policies.early_exits import lacked_dependency, was_crowded_out
from manager.state.app_policies.first_starts import may_start_slowly
from manager.state.app_policies.job_runs import has_done_its_work
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.serving import awaits_successor, is_unhealthy
from manager.state.slot_marks import stays_ended
from manager.state.start_failures import is_blamed_on_node
from manager.state.stop_times import stop_time
from manager.state.view import View, creation_order
from manager.state.writer_handover import awaits_grace_period
from shoal.model.defaults import UpdateRule
from shoal.model.ids import TaskID
from shoal.model.objects import EPOCH, Task, UpdatedSlot, UpdateProgress
from shoal.model.states import TaskState

CHECK_INTERVAL = timedelta(seconds=30)
"""How often to check an overdue task that awaits its health check, since no event reports a
failed start.
"""


class SlotMonitor:
    """Looks at an update's slots at one time. `outdated` are the slots still to be updated."""

    def __init__(
        self, view: View, rule: UpdateRule, outdated: Container[SlotKey], now: datetime
    ) -> None:
        self._view = view
        self._rule = rule
        self._outdated_slots = outdated
        self._now = now

    def check(
        self, progress: UpdateProgress
    ) -> tuple[tuple[UpdatedSlot, ...], tuple[TaskID, ...]]:
        """Return the slots to keep monitoring, and all tasks that have failed so far."""
        failed = dict.fromkeys(progress.failed)
        kept: list[UpdatedSlot] = []
        for slot in map(self._by_own_clock, progress.slots):
            task = self._view.task(slot.task)
            settled, failure = slot.settled_at, False
            if task is not None:
                settled, failure = self._check_slot(slot, task)
            if failure:
                failed[slot.task] = None
            if settled is None and not failure and (task is None or self._is_replaced(task)):
                kept.extend(self._watch_moved_task(task))
            elif settled is None or self._watched_until(settled) > self._now:
                kept.append(msgspec.structs.replace(slot, settled_at=settled))
        return tuple(kept), tuple(failed)

    def _is_replaced(self, task: Task) -> bool:
        return not task.wanted or awaits_successor(self._view, task)

    def _by_own_clock(self, slot: UpdatedSlot) -> UpdatedSlot:
        """Restart a slot's times if they are in the future, or others have used them up."""
        task = self._view.task(slot.task)
        is_excused = (
            task is not None
            and self._now >= self._due(slot)
            and (awaits_reboot(task) or awaits_grace_period(self._view, task, self._now))
        )
        if not is_excused and not is_in_future(slot.settled_at or slot.begun_at, self._now):
            return slot
        settled = None if slot.settled_at is None else self._now
        return msgspec.structs.replace(slot, begun_at=self._now, settled_at=settled)

    def _watch_moved_task(self, task: Task | None) -> Sequence[UpdatedSlot]:
        """Watch the replacement of a task that was moved to another node before it ran."""
        if task is None or slot_key_of(task) in self._outdated_slots:
            return ()
        successors = [
            candidate
            for candidate in self._view.tasks_of_service(task.service_id)
            if not self._is_replaced(candidate) and slot_key_of(candidate) == slot_key_of(task)
        ]
        successor = max(successors, key=creation_order, default=None)
        return (
            (UpdatedSlot(task=successor.id, begun_at=self._now),)
            if successor is not None
            else ()
        )

    def _check_slot(self, slot: UpdatedSlot, task: Task) -> tuple[datetime | None, bool]:
        """Return when a new task started or failed (else None), and whether it failed."""
        settled = slot.settled_at
        if is_blamed_on_node(self._view, task):
            return None, False
        if stays_ended(task) or has_done_its_work(self._view, task):  # it may be a job
            return settled or self._now, False
        if ended_by_itself(task):
            is_crowded_out = settled is None and was_crowded_out(self._view, task)
            if is_crowded_out or lacked_dependency(self._view, task):
                return None, False  # its replacement is watched instead
            if settled is None:
                return self._now, True
            return settled, self._exit_time(task, settled) < settled + self._rule.monitor
        if task.wanted and is_unhealthy(task):
            is_monitored = settled is None or self._now < settled + self._rule.monitor
            return settled or self._now, is_monitored
        if settled is None and task.wanted:
            if task.status.state is TaskState.RUNNING:
                return self._now, False
            if self._now >= self._due(slot) and (
                self._rule.strict or not self._may_take_longer(task)
            ):
                return self._now, True
        return settled, False

    def _may_take_longer(self, task: Task) -> bool:
        return (
            _awaits_health_check(task)
            or has_no_time_limit(self._view, task)
            or _is_held_for_migration(self._view, task)
            or awaits_slow_owner(self._view, task)
        )

    def _exit_time(self, task: Task, started: datetime) -> datetime:
        """Return when a task exited. Its node's clock counts only if no leader was watching.

        A leader would have dropped the slot when its watch ended.
        """
        reported = task.status.timestamp
        if self._now <= started + self._watch_duration() or is_in_future(started, reported):
            return self._now
        return min(reported, self._now)

    def _due(self, slot: UpdatedSlot) -> datetime:
        return deadline_of(self._view, self._rule, slot)

    def _watched_until(self, settled: datetime) -> datetime:
        return settled + self._watch_duration() + self._view.stalled_since(settled)

    def _watch_duration(self) -> timedelta:
        return max(self._rule.delay, self._rule.monitor)

    def wakes(self, slots: Sequence[UpdatedSlot], waiting: bool) -> list[datetime]:
        """Return when to look again; `waiting`: other slots wait for their turn."""
        found: list[datetime] = []
        for slot in slots:
            if slot.settled_at is None:
                due = self._due(slot)
                found.append(due if due > self._now else self._now + CHECK_INTERVAL)
                continue
            found.append(self._watched_until(slot.settled_at))
            if waiting:
                found.append(slot.settled_at + self._rule.delay)
        return [instant for instant in found if instant > self._now]


def deadline_of(view: View, rule: UpdateRule, slot: UpdatedSlot) -> datetime:
    """Return the deadline of a slot's new task, including the old task's stop time."""
    task = view.task(slot.task)
    if rule.strict or task is None:
        return slot.begun_at + rule.deadline + view.stalled_since(slot.begun_at)
    before = view.task(task.replaces) if task.replaces is not None else None
    since = max(slot.begun_at, _last_progress_at(task))
    if task.status.state >= TaskState.ASSIGNED and may_start_slowly(view, task):
        since = max(since, task.updated_at)  # it may have waited for its node or its turn
    to_stop = stop_time(view, (before or task).service_spec)
    return since + rule.deadline + to_stop + view.stalled_since(since)


def _last_progress_at(task: Task) -> datetime:
    """Return the time of the agent's last progress report (each minute of a pull)."""
    return task.status.timestamp if task.status.state >= TaskState.PREPARING else EPOCH


def _is_held_for_migration(view: View, task: Task) -> bool:
    """Whether the task only waits for its turn, which comes after this decision."""
    is_idle = task.status.state in (TaskState.ASSIGNED, TaskState.READY)
    return is_idle and task.desired_state is TaskState.READY and may_start_slowly(view, task)


def _awaits_health_check(task: Task) -> bool:
    """Whether the task has started and awaits its health check, which has a timeout.

    Only the agent knows that timeout, since an image can define its own health check.
    """
    return task.status.state is TaskState.STARTING and not task.status.err
