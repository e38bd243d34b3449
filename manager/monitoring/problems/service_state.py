"""A service's current state, and the task that shows what is wrong with it.

A `Standing` depends on the tasks but not on the time, so callers cache it until the service,
its tasks or the nodes change.
"""

from collections.abc import Container, Iterator, Sequence
from datetime import datetime, timedelta

from msgspec import Struct

from manager.orchestration.tasks.new_tasks import iteration_of
from manager.orchestration.tasks.readiness import (
    IN_PROGRESS,
    PAUSED,
    Readiness,
    readiness_of,
    update_state,
)
from manager.orchestration.tasks.slots import by_slot
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.serving import (
    gets_requests,
    is_on_down_node,
    is_unhealthy,
    is_wanted_and_running,
)
from manager.state.view import View, creation_order
from shoal.model.defaults import is_periodic
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState, UpdateState
from shoal.model.stored_causes import EXITS, HEALTH_FAILURES, Why, parse_cause

SETTLING = timedelta(seconds=2)
"""Tasks may wait this long without it being a problem, e.g. for a predecessor's port."""
_LEAST_CALM, _MOST_CALM = timedelta(seconds=30), timedelta(minutes=30)


class Failure(Struct, frozen=True, kw_only=True):
    """The latest of `count` consecutive task failures in one slot.

    `over_at` is when the crash loop counts as over; None while no task runs in the slot.
    """

    task: Task
    count: int
    since: datetime
    over_at: datetime | None


class Standing(Struct, frozen=True, kw_only=True):
    """A summary of a service's health, computed from its tasks.

    Attributes:
        serving: the number of running tasks, of any spec version.
        failures: the failing slots; crash loops first, then the most recent.
        blocked: the oldest task that reports why it cannot proceed.
        slowest: the task that has been starting longest; tasks waiting their turn rank last.
        undone: the task that caused a rollback.
        is_first_start: the service has its first spec, and no task of it has been replaced.
        ailing: a task that runs, but whose last health check has failed.
        failed_run: the failed task of a cron job's previous run, while the next is in progress.
    """

    service: Service
    tasks: Readiness
    serving: int
    failures: Sequence[Failure]
    blocked: Task | None
    slowest: Task | None
    undone: Task | None
    is_first_start: bool = False
    ailing: Task | None = None
    failed_run: Task | None = None

    @property
    def is_rolling_out(self) -> bool:
        return update_state(self.service) in (*IN_PROGRESS, *PAUSED)

    @property
    def is_calm(self) -> bool:
        """Whether the service is ready, with no rollout, rollback or recorded failures."""
        is_updated = not self.is_rolling_out and not was_rolled_back(self.service)
        return self.tasks.is_ready and is_updated and not self.failures

    def failure(self, now: datetime) -> Failure | None:
        current = (
            failure
            for failure in self.failures
            if failure.over_at is None or now < failure.over_at
        )
        return next(current, None)

    def witness(self, now: datetime) -> Task | None:
        """Return the task that best shows the cause of a problem."""
        if self.blocked is not None and now - self.blocked.created_at >= SETTLING:
            return self.blocked
        if (failure := self.failure(now)) is not None:
            return failure.task
        if self.failed_run is not None:
            return self.failed_run
        is_slow = self.slowest is not None and now - self.slowest.created_at >= SETTLING
        return (self.slowest if is_slow else None) or self.ailing or self.undone


def standing_of(view: View, service: Service) -> Standing:
    """Compute a service's standing from all of its tasks."""
    everyone, tasks = view.tasks_of_service(service.id), readiness_of(view, service)
    coming = [
        task
        for task in tasks.coming
        if task.status.state < TaskState.RUNNING or is_unhealthy(task)
    ]
    blocked = (
        task
        for task in coming
        if task.status.err and parse_cause(task.status.err).kind is not Why.WAITS_FOR_TASK
    )
    undone = (
        task
        for task in (everyone if was_rolled_back(service) else ())
        if task.spec_version == service.spec_version - 1 and ended_by_itself(task)
    )
    return Standing(
        service=service,
        tasks=tasks,
        serving=sum(gets_requests(view, task) for task in everyone),
        failures=sorted(
            _failures(view, everyone, tasks),
            key=lambda one: (one.count > 1, one.task.status.timestamp),
            reverse=True,
        ),
        blocked=min(blocked, key=creation_order, default=None),
        slowest=min(
            coming,
            key=lambda one: (one.status.state is TaskState.READY, creation_order(one)),
            default=None,
        ),
        undone=max(undone, key=creation_order, default=None),
        is_first_start=service.update_status is None
        and all(task.wanted and not task.ended for task in everyone),
        failed_run=_failed_run(service, everyone) if tasks.coming else None,
    )


def _failed_run(service: Service, tasks: Sequence[Task]) -> Task | None:
    """A job that fails each time stays a problem during its runs, so that its alert lasts."""
    if not is_periodic(service.spec) or (current := iteration_of(service)) is None:
        return None
    previous = by_slot(task for task in tasks if task.job_iteration == current - 1)
    last_tasks = (slot[-1] for slot in previous.values())
    failed = (
        task
        for task in last_tasks
        if ended_by_itself(task) and task.status.state is not TaskState.COMPLETE
        if task.spec == service.spec.task_template
    )
    return next(failed, None)


def was_rolled_back(service: Service) -> bool:
    """Whether the last update was rolled back automatically.

    Only a manual rollback leaves `previous_spec` set.
    """
    states = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)
    return update_state(service) in states and service.previous_spec is None


def exit_code_of(task: Task) -> int | None:
    """Return the exit code, or None unless the task's program ran and exited."""
    container, state = task.status.container, task.status.state
    if container is None or not container.container_id or not task.ended:
        return None
    is_known = container.exit_code or state in (TaskState.COMPLETE, TaskState.SHUTDOWN)
    return container.exit_code if is_known else None


def _failures(view: View, everyone: Sequence[Task], tasks: Readiness) -> Iterator[Failure]:
    crashed = {task.id for task in (*tasks.crashed, *tasks.given_up)}
    running = {
        task.id
        for task in (*tasks.running, *tasks.coming)
        if is_wanted_and_running(task) and not is_on_down_node(view, task)
    }
    for slot in by_slot(everyone if crashed else ()).values():
        if not (row := _last_in_a_row(slot, crashed)):
            continue
        last, over_at = row[0], None
        if any(task.id in running for task in slot):
            if len(row) == 1 or not _has_run(last):
                continue
            # A crash loop is over once a task has clearly outlived its predecessor.
            life = last.status.timestamp - last.created_at
            over_at = last.status.timestamp + min(max(2 * life, _LEAST_CALM), _MOST_CALM)
        since = row[-1].status.timestamp
        yield Failure(task=last, count=len(row), since=since, over_at=over_at)


def _last_in_a_row(slot: Sequence[Task], crashed: Container[str]) -> list[Task]:
    """Return the slot's most recent consecutive crashes, newest first."""
    row: list[Task] = []
    for task in (one for one in reversed(slot) if one.ended):
        is_long_ago = (
            bool(row) and row[-1].status.timestamp - task.status.timestamp > _MOST_CALM
        )
        if task.id not in crashed or is_long_ago:
            break
        row.append(task)
    return row


def _has_run(task: Task) -> bool:
    return not task.status.err or parse_cause(task.status.err).kind in (
        *EXITS,
        *HEALTH_FAILURES,
    )
