"""Says what a task waits for that reports no error and does not come to run."""

from datetime import timedelta

from manager.monitoring.problems.causes import Cause, awaits_owner, owner_cause
from manager.monitoring.problems.facts import Facts, TaskOutput
from manager.monitoring.problems.standing import Standing
from manager.monitoring.problems.wording import sentences
from shoal.model.api.problems import ProblemKind
from shoal.model.defaults import image_of, image_registry
from shoal.model.objects import Task
from shoal.model.states import TaskState

SLOW = timedelta(seconds=20)
"""Such a task is a problem after so long."""
_NOTICED = timedelta(seconds=3)
"""People who look get a warning after so long, since a hang looks like a slow start."""
_STILL = timedelta(seconds=1)
"""But none for a task that has just made a step."""


def slowness(standing: Standing, task: Task, facts: Facts) -> Cause | None:
    """Return None while it is too early to say, or if all goes as the spec asks."""
    output, status = facts.outputs.get(task.id, TaskOutput()), task.status
    age = facts.now - task.created_at
    is_still = age >= _NOTICED and facts.now - status.timestamp >= _STILL
    is_noticed = facts.eager and (is_still or bool(output.health))
    if output.is_passing or (
        age < SLOW and (not is_noticed or _has_short_wait(standing, task))
    ):
        return None
    kind = ProblemKind.ROLLOUT_STUCK if standing.is_rolling_out else ProblemKind.BELOW_REPLICAS
    if awaits_owner(task):
        return owner_cause(task, kind)
    if output.health:
        reason = sentences(
            f"The health check {output.health}", "The program may still be starting"
        )
        return Cause(ProblemKind.UNHEALTHY, "its health check fails so far", reason)
    if output.has_check:
        summary = (
            "its health check gives no answer" if facts.eager else "a task is not healthy yet"
        )
        return Cause(kind, summary, "The container runs, but no health check has ended yet.")
    if status.state is TaskState.READY:
        reason = "It starts when the task before it has stopped and the restart delay is over"
        return Cause(kind, "a task waits for its turn", sentences(reason))
    report = f"Its last report is: {status.err or status.message or status.state.api_name}"
    if status.state is TaskState.PREPARING:
        image = image_of(task.service_spec).partition("@")[0]
        reason = sentences(
            "Its host has not got and unpacked the image yet",
            f"It may be large, or registry {image_registry(task.service_spec)} may not answer",
            report if status.message != status.state.api_name else "",
        )
        return Cause(kind, f"a task waits for image {image}", reason, image)
    return Cause(kind, f"a task is still {status.state.api_name}", sentences(report))


def _has_short_wait(standing: Standing, task: Task) -> bool:
    """In most rollouts a task waits while the one before it uses up its grace period."""
    if task.status.state is not TaskState.READY and not task.status.err:
        return False
    container = (
        standing.service.previous_spec or task.service_spec
    ).task_template.container_spec
    grace = container.stop_grace_period if container else None
    return (grace or 0) / 1e9 < SLOW.total_seconds()
