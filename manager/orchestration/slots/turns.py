"""Keeps an app's replicas within the update's parallelism, also outside an update. Pure.

The updater counts the slots that it watches. A drain, a shutdown, and a slot that an update has
left behind on a paused node take a turn here instead. A slot is busy from the start of its
replacement until the new task has run for the update's delay.

A replica that cannot start holds up no other. So it is not busy while it finds no node, after
`CRASHES` failures in a row, or after it has made no progress until the update's deadline.
"""

from functools import cached_property

from manager.orchestration.slots.states import (
    Ended,
    Lost,
    Overlapping,
    Preparing,
    Slot,
    Starting,
    Steady,
    is_running,
    slot_of,
)
from manager.orchestration.tasks.clock_skew import last_change_of
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import CRASHES
from manager.orchestration.tasks.slots import OutdatedTasks, SlotKey, by_slot, slot_key_of
from manager.orchestration.tasks.update_rules import rule_of
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.serving import is_deployed_app
from manager.state.sidecars import finds_no_node, joined_tasks
from manager.state.slot_marks import is_prepared_first
from shoal.model.apps.versions import app_of
from shoal.model.defaults import UpdateRule, is_job, update_rule
from shoal.model.ids import TaskID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState


def pace_of(service: Service) -> UpdateRule:
    """Return the settings of the update or rollback in progress, or else of the next update."""
    return rule_of(service) if service.update is not None else update_rule(service.spec)


class Turns:
    """The turns of one service's slots, during one decision."""

    def __init__(self, make: TaskMaker) -> None:
        self._make = make
        self._taken: set[SlotKey] = set()

    @cached_property
    def apply(self) -> bool:
        """Whether the service takes turns at all. Outside apps it behaves as in Swarm."""
        view, spec = self._make.view, self._make.service.spec
        return not is_job(spec) and is_deployed_app(view, app_of(spec.labels))

    def take(self, task: Task) -> bool:
        """Whether the task's slot may go on with its replacement. It is then busy."""
        limit, key = pace_of(self._make.service).parallelism, slot_key_of(task)
        if not (limit and self.apply) or task.id in self._watched:
            return True
        if max(len((self.busy | self._taken) - {key}), self._busy_sidecars) >= limit:
            return False
        self._taken.add(key)
        return True

    def admit(self, new: Task) -> bool:
        """Whether a new task may go on. A held one needs a turn while its old task runs."""
        view = self._make.view
        old = view.task(new.replaces) if new.replaces is not None else None
        has_old = old is not None and old.wanted and is_running(view, old)
        return not (has_old and new.desired_state is TaskState.READY) or self.take(new)

    @cached_property
    def busy(self) -> set[SlotKey]:
        """The slots whose replacement has begun and is not over."""
        return self._busy_slots(self._make.service) if self.apply else set()

    @cached_property
    def _busy_sidecars(self) -> int:
        """A replica that has moved does not serve until its sidecars have followed."""
        sidecars = self._make.view.sidecars_of(self._make.service.spec.name)
        counts = (len(self._busy_slots(s)) for s in sidecars if not is_job(s.spec))
        return max(counts, default=0)

    @cached_property
    def _watched(self) -> set[TaskID]:
        """The new tasks that have got their turn from the updater, and do not run yet."""
        progress = self._make.service.update
        slots = progress.slots if progress is not None else ()
        return {slot.task for slot in slots if slot.settled_at is None}

    def _busy_slots(self, service: Service) -> set[SlotKey]:
        view = self._make.view
        is_outdated = OutdatedTasks(view, service).includes
        return {
            key
            for key, tasks in by_slot(view.tasks_of_service(service.id)).items()
            if self._is_busy(slot_of(view, tasks, is_outdated))
        }

    def _is_busy(self, slot: Slot) -> bool:
        make, rule = self._make, pace_of(self._make.service)
        match slot:
            case Lost(_, rest):
                return self._is_busy(rest)
            case Preparing(_, task) | Overlapping(_, task) if self._awaits_turn(task):
                return False
            case Preparing(_, task) | Overlapping(_, task) | Starting(task):
                limit = rule.deadline
            case Ended():  # it has failed during its restart delay
                task, limit = slot.ended[-1], rule.deadline
            case Steady(task) if rule.delay:
                limit = rule.delay
            case _:
                return False
        if task.replaces is None or finds_no_node(task) or _keeps_failing(slot, task):
            return False
        since = last_change_of(task, make.now)
        if isinstance(slot, Steady):  # a later change, such as a mark, begins no new delay
            since = min(since, task.reported_at)
        return not make.has_passed(since + limit + make.view.stalled_since(since))

    def _awaits_turn(self, task: Task) -> bool:
        """A sidecar's new task waits with its owner's."""
        owners = filter(None, joined_tasks(self._make.view, task).values())
        return any(
            held.desired_state is TaskState.READY and held.id not in self._watched
            for held in (task, *owners)
        )


def _keeps_failing(slot: Slot, task: Task) -> bool:
    """Whether `CRASHES` tasks have failed in a row, or all that a shortened history shows."""
    if earlier := [other for other in slot.tasks if other is not task][-CRASHES:]:
        may_be_enough = len(earlier) == CRASHES or earlier[0].replaces is not None
        return may_be_enough and all(map(ended_by_itself, earlier))
    return task.start_after is not None and not is_prepared_first(task)  # a restart delay
