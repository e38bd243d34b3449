"""Explains why a task that reports no error is not running yet."""

from datetime import datetime, timedelta

from manager.monitoring.problems.causes import Cause, awaits_owner, owner_cause
from manager.monitoring.problems.facts import Facts, TaskOutput
from manager.monitoring.problems.service_state import Standing
from manager.monitoring.problems.wording import sentences
from shoal.model.api.problems import ProblemKind
from shoal.model.defaults import image_of, image_registry
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Task
from shoal.model.states import TaskState

SLOW = timedelta(seconds=20)
"""After this time, a slow task is a problem."""
_FIRST_START = timedelta(minutes=10)
"""A new service gets this long to pull its image and set up its data. Nobody misses it yet."""
_NOTICED = timedelta(seconds=3)
"""Interactive users get a warning after this time, since a hang looks like a slow start."""
_STILL = timedelta(seconds=1)
"""No early warning for a task whose status changed within this time."""


def is_early(standing: Standing, task: Task, now: datetime) -> bool:
    """Whether a task that is not running may still be starting normally."""
    is_new = standing.is_first_start and now - standing.service.created_at < _FIRST_START
    return is_new or now - task.created_at < SLOW


def slowness(standing: Standing, task: Task, facts: Facts) -> Cause | None:
    """Return why a task is slow, or None if it is too early or the wait is normal."""
    output, status = facts.outputs.get(task.id, TaskOutput()), task.status
    age = facts.now - task.created_at
    is_still = age >= _NOTICED and facts.now - status.timestamp >= _STILL
    is_noticed = facts.eager and (is_still or bool(output.health))
    if output.is_passing or (not facts.eager and is_early(standing, task, facts.now)):
        return None
    if age < SLOW and (not is_noticed or _has_short_wait(standing, task)):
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
            "its health check does not respond" if facts.eager else "a task is not healthy yet"
        )
        return Cause(
            kind, summary, "The container is running, but no health check has finished yet."
        )
    if status.state is TaskState.READY:
        reason = "It starts once the previous task has stopped and the restart delay is over"
        return Cause(kind, "a task waits for its turn", sentences(reason))
    report = f"Its last report is: {status.err or status.message or status.state.api_name}"
    if status.state is TaskState.PREPARING:
        image = without_digest(image_of(task.service_spec))
        reason = sentences(
            "Its node has not pulled and unpacked the image yet",
            f"It may be large, or registry {image_registry(task.service_spec)} may not respond",
            report if status.message != status.state.api_name else "",
        )
        return Cause(kind, f"a task waits for image {image}", reason, image)
    return Cause(kind, f"a task is still {status.state.api_name}", sentences(report))


def _has_short_wait(standing: Standing, task: Task) -> bool:
    """Whether the task is just waiting for its predecessor's short stop grace period."""
    if task.status.state is not TaskState.READY and not task.status.err:
        return False
    container = (
        standing.service.previous_spec or task.service_spec
    ).task_template.container_spec
    grace = container.stop_grace_period if container else None
    return (grace or 0) / 1e9 < SLOW.total_seconds()
