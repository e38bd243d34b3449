"""Classifies a service's tasks by their progress towards its current spec. Pure.

A task with a health check is RUNNING only once it is healthy, and is stopped if it becomes
unhealthy. A task that is spared keeps running, and then counts as not running yet.
"""

from collections.abc import Callable

import msgspec

from manager.orchestration.tasks.global_nodes import eligible_nodes
from manager.orchestration.tasks.new_tasks import iteration_of
from manager.orchestration.tasks.slots import (
    OutdatedTasks,
    SlotKey,
    by_slot,
    is_finished,
    why_it_must_leave,
)
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.app_policies.waiting_replicas import (
    NOBODY,
    WaitingReplicas,
    waiting_replicas,
)
from manager.state.replicas import effective_replicas
from manager.state.serving import is_up
from manager.state.slot_marks import was_given_up
from manager.state.start_failures import is_blamed_on_node
from manager.state.view import View, is_stopped
from shoal.model.defaults import Mode, is_job, job_schedule, job_size, mode_of, restart_rule
from shoal.model.objects import Service, Task
from shoal.model.states import RestartCondition, TaskState, UpdateState
from shoal.model.stored_causes import HEALTH_FAILURES, Why, parse_cause

PAUSED = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
IN_PROGRESS = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
CRASHES = 3
"""After this many exits, a spec has failed."""
NO_NODE = Why.NO_NODE().text


class Readiness(msgspec.Struct, kw_only=True):
    """The tasks of a service that have its current spec.

    Attributes:
        desired: how many should run or complete.
        coming: tasks that are not running yet; for a job, running tasks too.
        completed: tasks that exited with code 0 and are not restarted.
        retried: tasks that their node could not start, and that got another try.
        crashed: all other tasks that exited on their own.
        given_up: the `crashed` tasks that the restart policy will not replace.
        lacks_nodes: the service is global, and no node is eligible.
        waiting: the replicas that `without` has left out of the other figures.
    """

    desired: int
    lacks_nodes: bool = False
    waiting: WaitingReplicas = NOBODY
    running: list[Task] = msgspec.field(default_factory=list)
    coming: list[Task] = msgspec.field(default_factory=list)
    completed: list[Task] = msgspec.field(default_factory=list)
    retried: list[Task] = msgspec.field(default_factory=list)
    crashed: list[Task] = msgspec.field(default_factory=list)
    given_up: list[Task] = msgspec.field(default_factory=list)

    @property
    def ready(self) -> int:
        return len(self.running) + len(self.completed)

    @property
    def is_ready(self) -> bool:
        if self.lacks_nodes:
            return False
        return len(self.running) <= self.desired <= self.ready

    @property
    def has_started(self) -> bool:
        """Whether all containers were started, healthy or not."""
        starting = sum(task.status.state >= TaskState.STARTING for task in self.coming)
        return not self.lacks_nodes and self.ready + starting >= self.desired

    @property
    def blocked(self) -> Task | None:
        """A pending task that reports an error. A failing health check blocks no job."""
        errors = (task for task in self.coming if task.status.err)
        return next((task for task in errors if not _is_job_with_failing_check(task)), None)

    @property
    def replicas(self) -> int:
        """How many should run or complete, including those that wait for a node."""
        return self.desired + sum(bool(task.slot) for task in self.waiting.tasks)

    def without(self, waiting: WaitingReplicas) -> Readiness:
        """Return what an update has to wait for, if these replicas are excused."""
        excused = {task.id for task in waiting.tasks}
        coming = [task for task in self.coming if task.id not in excused]
        return msgspec.structs.replace(
            self,
            desired=self.desired - (len(self.coming) - len(coming)),
            lacks_nodes=self.lacks_nodes and not waiting.nodes,
            waiting=waiting,
            coming=coming,
        )


def _is_job_with_failing_check(task: Task) -> bool:
    is_failing = parse_cause(task.status.err).kind in (Why.UNHEALTHY, Why.CHECK_FAILED)
    return is_failing and is_job(task.service_spec)


def waiting_of(
    view: View, service: Service, may_all_wait: Callable[[], bool] = lambda: False
) -> WaitingReplicas:
    """Return the service's replicas that wait for a node that is down, drained or paused."""
    return waiting_replicas(view, service, OutdatedTasks(view, service).includes, may_all_wait)


def readiness_of(view: View, service: Service) -> Readiness:
    """Classify the service's tasks."""
    outdated = OutdatedTasks(view, service)
    slots = by_slot(
        task
        for task in view.tasks_of_service(service.id)
        if task.job_iteration == iteration_of(service)
        and task.desired_state < TaskState.REMOVE
        and not outdated.includes(task)
    )
    match mode_of(service.spec):
        case Mode.REPLICATED:
            found = Readiness(desired=effective_replicas(view, service))
        case Mode.REPLICATED_JOB:
            found = Readiness(desired=job_size(service.spec).completions)
        case _:
            slots = {key: slots.get(key, []) for key in _global_slots(view, service)}
            found = Readiness(desired=len(slots), lacks_nodes=not slots)
    newest = {
        key: tasks[-1] for key, tasks in by_slot(view.tasks_of_service(service.id)).items()
    }
    for key, tasks in slots.items():
        # After a rollback, exited tasks may remain from the first time this spec ran.
        if tasks and (tasks[-1] is newest[key] or any(task.wanted for task in tasks)):
            _add_slot(view, found, tasks)
    if is_stopped(view, service):
        return Readiness(desired=len(found.completed), completed=found.completed)
    return found


def finished_run(view: View, service: Service) -> list[Task]:
    """Return the completed tasks of a service that runs once, if it has no others to run."""
    tasks = readiness_of(view, service)
    is_finished_job = tasks.is_ready and not (tasks.running or job_schedule(service.spec))
    return tasks.completed if is_finished_job else []


def _global_slots(view: View, service: Service) -> list[SlotKey]:
    return [(0, node.id) for node in eligible_nodes(view, service.spec)]


def _add_slot(view: View, found: Readiness, tasks: list[Task]) -> None:
    living = [task for task in tasks if task.wanted and not task.ended]
    is_open = any(task.wanted for task in tasks)
    retried = [t for t in tasks if is_open and is_blamed_on_node(view, t)]
    found.retried += retried
    if not living and is_finished(view, tasks) and not any(task.wanted for task in retried):
        if tasks[-1].status.state is TaskState.COMPLETE:
            found.completed.append(tasks[-1])
            return
        found.given_up.append(tasks[-1])
    found.crashed.extend(
        task for task in tasks if ended_by_itself(task) and task not in retried
    )
    for task in living[-1:]:
        runs = is_up(task) and why_it_must_leave(view, task) is None
        (found.running if runs and not is_job(task.service_spec) else found.coming).append(task)


def update_state(service: Service) -> UpdateState | None:
    """Return the state of the service's last rolling update; jobs have none."""
    status = service.update_status
    return status.state if status is not None and not is_job(service.spec) else None


def trouble_of(task: Task) -> str:
    """Describe why a task has exited or is not running yet."""
    if task.status.state is TaskState.COMPLETE:
        is_restarted = restart_rule(task.service_spec).condition is RestartCondition.ANY
        advice = ', but must keep running unless it has restart: "no"' if is_restarted else ""
        return f"exited with status 0{advice}"
    if was_given_up(task) and not ended_by_itself(task):
        return "its deploy failed before it could start"
    cause = parse_cause(task.status.err)
    if cause.kind in (*HEALTH_FAILURES, Why.SLOW_START):
        return "its health check fails"
    if cause.kind is Why.UNKNOWN_RUN_OPTION:
        return f"Shoal on its node is too old for shoal.run.{cause.subject}: upgrade it"
    if cause.kind in (Why.EXITED, Why.EXITED_BECAUSE):
        more = f": {cause.inner}" if cause.inner else cause.detail
        return f"exited with status {cause.subject}{more}"
    return task.status.err or Why.STILL_IN_STATE(task.status.state.api_name).text


def is_app_updating(view: View, app: str) -> bool:
    """Whether tasks are being replaced, as after a Docker command, which no record shows."""
    running = (
        service for service in view.services_of_app(app) if not is_stopped(view, service)
    )
    return any(update_state(service) in IN_PROGRESS for service in running)
