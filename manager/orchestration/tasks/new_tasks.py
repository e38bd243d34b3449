"""Builds new tasks for the transitions of a slot. Pure."""

from collections.abc import Sequence
from datetime import datetime, timedelta

import msgspec

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.slots import OutdatedTasks, SlotKey, stopping, unreachable
from manager.state.app_policies.job_runs import awaited_run
from manager.state.app_policies.migration_turns import keeps_old_release, starts_in_turn
from manager.state.view import View
from shoal.model.changes import Create
from shoal.model.defaults import is_job, mounts_in
from shoal.model.ids import IdSource, NodeID, TaskID
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.spec.task import LogDriver
from shoal.model.states import TaskState


class TaskMaker(msgspec.Struct, frozen=True):
    """Builds the changes to one service's tasks within one decision."""

    view: View
    service: Service
    now: datetime
    ids: IdSource
    compared: dict[int, tuple[bool, bool]] = msgspec.field(default_factory=dict)
    wakes: list[datetime] = msgspec.field(default_factory=list)

    @property
    def wake_at(self) -> datetime | None:
        """The earliest time that the decision waits for."""
        return min(self.wakes, default=None)

    def has_passed(self, time: datetime) -> bool:
        """Whether the time has come. If not, the decision has to be repeated then."""
        if time > self.now:
            self.wakes.append(time)
        return time <= self.now

    def is_outdated(self, task: Task) -> bool:
        """Whether the task must be replaced because the service's spec changed."""
        return OutdatedTasks(self.view, self.service, self.compared).includes(task)

    def after(self, task: Task) -> TaskMaker:
        """Return the maker of a crashed or lost task's successor, which may keep its spec."""
        if not keeps_old_release(self.view, self.service, task):
            return self
        old = msgspec.structs.replace(
            self.service, spec=task.service_spec, spec_version=task.spec_version
        )
        return TaskMaker(self.view, old, self.now, self.ids)

    def create(
        self,
        slot_key: SlotKey,
        replaces: Task | None = None,
        *,
        start_first: bool = False,
        is_held: bool = False,
        delay: timedelta = timedelta(),
        reason: str = "",
    ) -> Create:
        """Return a new task for a slot, made from the service's current spec.

        Args:
            slot_key: the slot.
            replaces: the old task; the new one starts only after it has stopped.
            start_first: do not wait: the old task is stopped once the new one runs.
            is_held: the new task is only prepared, even if it has nothing to wait for.
            delay: how long to wait at least before the new task starts.
            reason: why the task is created.
        """
        waits = replaces is not None and not start_first and self._must_stop(replaces)
        held = is_held or waits or delay > timedelta()
        spec = self.service.spec
        task = Task(
            id=TaskID(self.ids.new()),
            service_id=self.service.id,
            spec_version=self.service.spec_version,
            service_spec=spec,
            created_at=self.now,
            updated_at=self.now,
            slot=slot_key[0],
            node_id=NodeID(slot_key[1]) if slot_key[1] else None,
            desired_state=TaskState.READY if held else final_desired_state(is_job(spec)),
            status=TaskStatus(state=TaskState.NEW, timestamp=self.now, message="created"),
            job_iteration=iteration_of(self.service),
            start_after=self.now + delay if delay > timedelta() else None,
            replaces=replaces.id if replaces is not None else None,
            reason=reason,
            log_driver=self._default_log_driver(),
        )
        if awaited_run(self.view, task) is not None or starts_in_turn(self.view, task):
            task = msgspec.structs.replace(task, desired_state=TaskState.READY)
        return Create(task)

    def predecessor(self, tasks: Sequence[Task]) -> Task | None:
        """Return the slot's task that is still stopping, which a new task has to wait for."""
        spec = self.service.spec
        if is_proxy(spec.name, spec.task_template.container_spec):
            return None  # the old proxy keeps serving its open connections beside the new one
        found = [
            task
            for task in tasks
            if stopping(task) and task.desired_state is TaskState.SHUTDOWN
        ]
        return found[-1] if found else None

    def task_to_wait_for(self, task: Task) -> Task:
        """Return `task`, or the older task that it is itself still waiting for.

        A held task has not opened the mounts that it adds, so it does not pass them on.
        """
        if task.desired_state is not TaskState.READY or task.replaces is None:
            return task
        before = self.view.task(task.replaces)
        if before is None or before.slot != task.slot:
            return task
        has_same_mounts = mounts_in(before.service_spec) == mounts_in(task.service_spec)
        return task if before.ended and has_same_mounts else before

    def _default_log_driver(self) -> LogDriver | None:
        cluster = self.view.cluster()
        if cluster is None or self.service.spec.task_template.log_driver is not None:
            return None
        return cluster.spec.task_defaults.log_driver

    def _must_stop(self, task: Task) -> bool:
        started = task.status.state >= TaskState.ASSIGNED and not task.ended
        return started and not unreachable(self.view, task)


def end_of_delay(task: Task, now: datetime) -> datetime:
    """Return when a task's restart delay is over."""
    if task.start_after is None or is_in_future(task.created_at, now):
        return now
    return task.start_after


def final_desired_state(job: bool) -> TaskState:
    """Return the desired state of a task that may run: COMPLETE for jobs, else RUNNING."""
    return TaskState.COMPLETE if job else TaskState.RUNNING


def iteration_of(service: Service) -> int | None:
    """Return the job iteration that new tasks belong to; None if the service is not a job."""
    if not is_job(service.spec):
        return None
    return service.job_status.iteration if service.job_status is not None else 0
