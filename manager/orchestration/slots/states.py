"""The states of a slot, derived from its stored tasks. Pure.

A slot needs at most two live tasks: the one that runs, and its successor. `slot_of` chooses
them, and calls the other live tasks surplus. A running task that is up to date and can stay on
its node needs no successor. So it is not disturbed by an update that was taken back, or by a
successor that was created while its node was down.

`transitions` says what happens in each state.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from manager.orchestration.tasks.sidecar_pairs import is_kept_for_owner, is_kept_for_sidecars
from manager.orchestration.tasks.slots import (
    OutdatedTasks,
    slot_key_of,
    unreachable,
    why_it_must_leave,
)
from manager.orchestration.tasks.update_rules import starts_first
from manager.state.app_policies.job_runs import is_unattended_run
from manager.state.serving import awaits_successor
from manager.state.slot_marks import has_standby, kept_predecessor, stands_by
from manager.state.view import View, creation_order
from shoal.model.objects import Task
from shoal.model.states import Availability, TaskState


class Slot(Struct, frozen=True, kw_only=True):
    """A slot in one of the states below. `tasks` are all its tasks, the oldest first."""

    tasks: Sequence[Task]
    surplus: Sequence[Task] = ()

    @property
    def living(self) -> list[Task]:
        """The tasks that should run and have not ended, without the surplus."""
        return [t for t in self.tasks if t.wanted and not t.ended and t not in self.surplus]

    @property
    def ended(self) -> list[Task]:
        """The tasks that have ended, and that the leader has not given up yet."""
        return [task for task in self.tasks if task.wanted and task.ended]


class Empty(Slot, frozen=True):
    """No task should run: the slot is new, was stopped, or its restart policy has given up."""


class Ended(Slot, frozen=True):
    """The tasks that should run have all ended."""


class Starting(Slot, frozen=True):
    """No task runs. `new` waits for a node, a delay or the old task's end, or is starting."""

    new: Task


class Steady(Slot, frozen=True):
    """One task runs, and has no successor. It may be outdated, or have to leave its node."""

    task: Task


class Preparing(Slot, frozen=True):
    """Stop-first: `old` runs or starts while `new` gets a node and its images."""

    old: Task
    new: Task


class Overlapping(Slot, frozen=True):
    """Start-first: `old` runs until `new` runs, and until their sidecars have changed over."""

    old: Task
    new: Task


class StandingBy(Slot, frozen=True):
    """Many tasks are replaced at once: `new` runs, and `old` is kept in case `new` fails."""

    old: Task
    new: Task


class Lost(Slot, frozen=True):
    """The node of `old` is down, but may only be unreachable. `rest` is the slot without it."""

    old: Task
    rest: Slot


class Unattended(Slot, frozen=True):
    """An app's job has a run on a down node whose host answers. It may still be working."""

    run: Task


class Returned(Slot, frozen=True):
    """The node of `old` is back while `new` starts. `old` may only appear to be running."""

    old: Task
    new: Task


def slot_of(
    view: View, tasks: Sequence[Task], is_outdated: Callable[[Task], bool] | None = None
) -> Slot:
    """Return the state of the slot that has these tasks, which are sorted by age.

    A caller that looks at many slots passes `is_outdated`, so that specs are compared once.
    """
    living = [task for task in tasks if task.wanted and not task.ended]
    if len(living) == 1 and is_running(view, living[0]):  # as most slots are
        return Steady(living[0], tasks=tasks)
    if run := next((task for task in living if is_unattended_run(view, task)), None):
        return Unattended(run, tasks=tasks)
    service = view.service(living[0].service_id) if living else None
    if is_outdated is None:
        is_outdated = OutdatedTasks(view, service).includes if service else lambda _: False
    ranking = _Ranking(view, is_outdated)
    if (lost := ranking.lost(living)) is not None:
        rest = _without_lost(ranking, [task for task in tasks if task is not lost])
        return Lost(lost, rest, tasks=tasks, surplus=rest.surplus)
    return _without_lost(ranking, tasks)


def is_running(view: View, task: Task) -> bool:
    """Whether the task was last reported running, on a reachable node."""
    return task.status.state is TaskState.RUNNING and not unreachable(view, task)


def _without_lost(ranking: _Ranking, tasks: Sequence[Task]) -> Slot:
    view = ranking.view
    living = [task for task in tasks if task.wanted and not task.ended]
    running = ranking.best_running(living)
    coming = ranking.best_coming(living)
    if running is None:
        if coming is None:
            return Ended(tasks=tasks) if any(t.wanted for t in tasks) else Empty(tasks=tasks)
        old = kept_predecessor(view, coming)
        surplus = [task for task in living if task not in (old, coming)]
        if old is not None and old in living:
            return Preparing(old, coming, tasks=tasks, surplus=surplus)
        return Starting(coming, tasks=tasks, surplus=surplus)
    if coming is not None and ranking.has_returned(living):
        return Returned(running, coming, tasks=tasks)
    if coming is not None and not ranking.succeeds(coming, running):
        coming = None
    replaced = [task for task in living if task is not running and is_running(view, task)]
    standby = [task for task in replaced if ranking.keeps_in_reserve(running, task)]
    kept = [t for t in replaced if is_kept_for_sidecars(view, t) or is_kept_for_owner(view, t)]
    surplus = [task for task in living if task not in (running, coming, *standby, *kept)]
    if standby:
        return StandingBy(standby[0], running, tasks=tasks, surplus=surplus)
    if coming is not None:
        state = Preparing if kept_predecessor(view, coming) == running else Overlapping
        return state(running, coming, tasks=tasks, surplus=surplus)
    if kept:
        return Overlapping(kept[-1], running, tasks=tasks, surplus=surplus)
    return Steady(running, tasks=tasks, surplus=surplus)


class _Ranking(Struct, frozen=True):
    """Chooses among the live tasks of one slot."""

    view: View
    is_outdated: Callable[[Task], bool]

    def can_stay(self, task: Task) -> bool:
        return not self.is_outdated(task) and why_it_must_leave(self.view, task) is None

    def best_running(self, living: Sequence[Task]) -> Task | None:
        """Prefer a task that is up to date, then one that can stay, then the oldest."""
        return min(
            (task for task in living if is_running(self.view, task)),
            key=lambda task: (
                self.is_outdated(task),
                not self.can_stay(task),
                stands_by(task),
                creation_order(task),
            ),
            default=None,
        )

    def best_coming(self, living: Sequence[Task]) -> Task | None:
        """Prefer a task that is up to date, can stay, has started, and then the newest."""
        return max(
            (task for task in living if not is_running(self.view, task)),
            key=lambda task: (
                not self.is_outdated(task),
                self.can_stay(task),
                task.status.state >= TaskState.STARTING,
                creation_order(task),
            ),
            default=None,
        )

    def lost(self, living: Sequence[Task]) -> Task | None:
        """Return the started task that is lost with its node, unless another task runs.

        Only a task that could stay if its node returned counts.
        """
        if any(is_running(self.view, task) for task in living):
            return None
        return min(
            filter(self._may_still_run, living),
            key=lambda task: (-task.status.state, self.is_outdated(task), creation_order(task)),
            default=None,
        )

    def _may_still_run(self, task: Task) -> bool:
        node = self.view.node(task.node_id) if task.node_id is not None else None
        if node is None or node.left or node.spec.availability == Availability.DRAIN:
            return False
        has_started = task.status.state >= TaskState.STARTING
        return has_started and not task.moves and awaits_successor(self.view, task)

    def has_returned(self, living: Sequence[Task]) -> bool:
        """Whether a replica runs beside a newer task that starts, and both could stay."""
        if len(living) != 2 or not living[1].slot:
            return False
        is_starting = living[1].status.state is TaskState.STARTING
        return is_starting and all(map(self.can_stay, living))

    def succeeds(self, coming: Task, running: Task) -> bool:
        """Whether the running task needs a successor, and this one may be kept beside it.

        A successor that is still pending when the old task's node returns could be placed on
        that node and use the same volumes. A stop-first update replaces the old task later.
        """
        if self.can_stay(running) or not self.can_stay(coming):
            return False
        view, service = self.view, self.view.service(coming.service_id)
        return (
            coming.status.state >= TaskState.ASSIGNED
            or kept_predecessor(view, coming) == running
            or why_it_must_leave(view, running) is not None
            or (service is not None and starts_first(view, service, slot_key_of(coming)))
        )

    def keeps_in_reserve(self, running: Task, old: Task) -> bool:
        is_successor = running.replaces == old.id and not self.is_outdated(running)
        return is_successor and has_standby(running)
