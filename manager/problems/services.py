"""The troubles of services: what is wrong with each, and the problem that says so."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from msgspec import Struct

from manager.apps.readiness import NO_NODE, PAUSED, update_state
from manager.orchestrator.slots import name_of
from manager.problems.advice import advice
from manager.problems.causes import Cause, cause_of
from manager.problems.facts import Facts, TaskOutput
from manager.problems.standing import Standing, exit_code_of, was_rolled_back
from manager.problems.wording import listed, sentences
from manager.view import View
from shoal.model.defaults import is_job
from shoal.model.objects import Task
from shoal.model.problems import Problem, ProblemKind, Severity
from shoal.model.states import TaskState

SLOW = timedelta(seconds=20)
"""A task that reports no error is a problem if it does not run after so long."""
_ROLLBACK_SHOWN = timedelta(days=1)
_SHARED = {ProblemKind.IMAGE_MISSING: "image", ProblemKind.REGISTRY_LOGIN: "registry"}
_NO_OUTPUT = TaskOutput()


class Trouble(Struct, frozen=True):
    """What is wrong with one service, and the task that shows it."""

    standing: Standing
    cause: Cause
    task: Task | None
    since: datetime

    @property
    def name(self) -> str:
        return self.standing.service.spec.name

    @property
    def problem_id(self) -> str:
        shared = _SHARED.get(self.cause.kind)
        return f"{shared}/{self.cause.subject}" if shared else f"service/{self.name}"

    @property
    def serving(self) -> int:
        """Tasks that run between two crashes do not count, or the list would jump about."""
        standing = self.standing
        looping = (
            one
            for one in standing.failures
            if one.over_at and self.task and one.over_at > self.task.status.timestamp
            if one.task.status.timestamp - one.task.created_at < SLOW
        )
        return max(standing.serving - sum(1 for _ in looping), 0)

    @property
    def severity(self) -> Severity:
        if is_job(self.standing.service.spec):
            return Severity.ERROR
        if self.serving and self.cause.kind in (
            ProblemKind.ROLLED_BACK,
            ProblemKind.ROLLOUT_STUCK,
        ):
            return Severity.WARNING
        return Severity.ERROR if self.serving else Severity.CRITICAL

    @property
    def effect(self) -> str:
        """What users notice, as the beginning of a title."""
        standing, desired = self.standing, self.standing.tasks.desired
        if is_job(standing.service.spec):
            return f"Job {self.name} does not complete"
        if self.cause.kind is ProblemKind.ROLLED_BACK:
            return f"The update of {self.name} was rolled back"
        if not self.serving:
            return f"{self.name} is down"
        if (
            self.cause.kind is ProblemKind.ROLLOUT_STUCK
            and update_state(standing.service) not in PAUSED
        ):
            return f"The rollout of {self.name} is slow"
        if standing.is_rolling_out:
            return f"The rollout of {self.name} is stuck"
        if self.serving < desired:
            return f"{self.name} runs {self.serving} of {desired} tasks"
        return f"{self.name} is unstable"


def trouble_of_service(standing: Standing, facts: Facts) -> Trouble | None:
    """Return None if the service is well, or on its way there."""
    service, task, now = standing.service, standing.witness(facts.now), facts.now
    failure, status = standing.failure(now), service.update_status
    output = facts.outputs.get(task.id, _NO_OUTPUT) if task else _NO_OUTPUT
    cause = cause_of(task, output, failure.count if failure else 0) if task else None
    if task and cause and task is not standing.undone:
        return Trouble(standing, cause, task, failure.since if failure else task.created_at)
    if standing.tasks.lacks_nodes:
        cause = Cause(
            ProblemKind.NO_HOST, "no host is suitable", sentences(NO_NODE.capitalize())
        )
        return Trouble(standing, cause, None, service.updated_at)
    if status and update_state(service) in PAUSED:
        reason = sentences(f"Its status is: {status.message}")
        cause = Cause(ProblemKind.ROLLOUT_STUCK, "it is paused", reason)
        return Trouble(standing, cause, task, service.updated_at)
    if (slow := standing.slowest) and now - slow.created_at >= SLOW:
        cause = _slowness(standing, slow, facts.outputs.get(slow.id, _NO_OUTPUT))
        return Trouble(standing, cause, slow, slow.created_at)
    if status and was_rolled_back(service) and now - status.started_at < _ROLLBACK_SHOWN:
        summary = cause.summary if cause else "a new task did not come to run"
        reason = sentences(
            cause.reason if cause else "", "The service has its earlier spec again"
        )
        cause = Cause(ProblemKind.ROLLED_BACK, summary, reason)
        return Trouble(standing, cause, standing.undone, status.started_at)
    return None


def _slowness(standing: Standing, task: Task, output: TaskOutput) -> Cause:
    kind = ProblemKind.ROLLOUT_STUCK if standing.is_rolling_out else ProblemKind.BELOW_REPLICAS
    status = task.status
    if status.state is TaskState.STARTING:
        reason = f"The health check {output.health or 'has not passed yet'}"
        return Cause(kind, "a task is not healthy yet", sentences(reason))
    if status.state is TaskState.READY:
        reason = "It starts when the task before it has stopped and the restart delay is over"
        return Cause(kind, "a task waits for its turn", sentences(reason))
    reason = f"Its last report is: {status.err or status.message or status.state.api_name}"
    return Cause(kind, f"a task is still {status.state.api_name}", sentences(reason))


def worst(*severities: Severity) -> Severity:
    return min(severities, key=list(Severity).index)


def service_problem(view: View, troubles: Sequence[Trouble], facts: Facts) -> Problem:
    """Return the problem of services whose troubles have one `problem_id`."""
    first, names = troubles[0], tuple(one.name for one in troubles)
    task, cause = first.task, first.cause
    effect = first.effect if len(troubles) == 1 else f"{listed(names)} cannot start tasks"
    nodes = (view.node(one.task.node_id) for one in troubles if one.task and one.task.node_id)
    return Problem(
        id=first.problem_id,
        kind=cause.kind,
        severity=worst(*(one.severity for one in troubles)),
        title=f"{effect}: {cause.summary}",
        reason=f"{cause.reason} {_outlook(first)}".strip(),
        since=min(one.since for one in troubles),
        services=names,
        hosts=tuple(dict.fromkeys(name_of(node) for node in nodes if node)),
        task_id=task.id if task else "",
        exit_code=exit_code_of(task) if task else None,
        logs=facts.outputs.get(task.id, _NO_OUTPUT).logs if task else (),
        actions=advice(view, [one.standing for one in troubles], cause, task),
    )


def _outlook(trouble: Trouble) -> str:
    standing, tasks = trouble.standing, trouble.standing.tasks
    state = "is paused" if update_state(standing.service) in PAUSED else "waits"
    rollout = f"The rollout {state} with {tasks.ready} of {tasks.desired} tasks updated"
    return sentences(
        rollout if standing.is_rolling_out else "",
        "The restart policy allows no further try" if tasks.given_up else "",
    )
