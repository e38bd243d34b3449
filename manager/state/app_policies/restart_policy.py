"""Tells how a task has ended, and whether its restart policy allows another one. Pure."""

from collections.abc import Sequence
from datetime import datetime

from manager.state.app_policies.limited_attempts import was_last_attempt
from manager.state.serving import is_deployed_app
from manager.state.slot_marks import awaits_start
from manager.state.view import View, creation_order
from shoal.model.apps.versions import app_of
from shoal.model.defaults import RestartRule, is_periodic, restart_rule
from shoal.model.objects import Task
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import RestartCondition, TaskState
from shoal.model.stored_causes import ended_with_host

OWN_ENDS = frozenset({TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED})


def ended_by_itself(task: Task) -> bool:
    """Whether the task completed, failed or was rejected, other than by a power loss."""
    return task.status.state in OWN_ENDS and not ended_with_host(task.status.err)


def ended_with_owner(task: Task) -> bool:
    """Whether a wanted sidecar was stopped because its owner's container exited."""
    is_stopped = task.status.state is TaskState.SHUTDOWN
    return is_stopped and task.wanted and is_sidecar(task.service_spec)


def restart_rule_of(view: View, spec: ServiceSpec) -> RestartRule:
    """Return the restart policy in effect. An app's cron job has none by default, as in cron.

    That default is not stored in the spec, so it also holds for apps of earlier releases.
    """
    is_default = is_periodic(spec) and spec.task_template.restart_policy is None
    if is_default and is_deployed_app(view, app_of(spec.labels)):
        return RestartRule(condition=RestartCondition.NONE)
    return restart_rule(spec)


def may_restart(
    view: View, task: Task, history: Sequence[Task], ends_at: datetime | None = None
) -> bool:
    """Whether the restart policy allows a new task after the end of `task`.

    `history` has the tasks of its slot. A task that still runs is judged as if it failed at
    `ends_at`, or else at the time of its status.
    """
    if (ended_with_host(task.status.err) or ended_with_owner(task)) and task.wanted:
        return True
    if awaits_start(task):
        return True
    rule = restart_rule_of(view, task.service_spec)
    if rule.condition is RestartCondition.NONE or was_last_attempt(view, task):
        return False
    if (
        rule.condition is RestartCondition.ON_FAILURE
        and task.status.state is TaskState.COMPLETE
    ):
        return False
    if not rule.max_attempts:
        return True
    attempts = used_attempts(task, history, ends_at or task.status.timestamp)
    return len(attempts) < rule.max_attempts


def used_attempts(task: Task, history: Sequence[Task], at: datetime) -> list[Task]:
    """Return the slot's earlier tasks that count toward the task's `max_attempts`.

    They have the same spec version, and exited on their own within the policy's window. Tasks
    that were stopped, or ended with their host, do not count.
    """
    window = restart_rule(task.service_spec).window
    since = at - window if window else None
    return [
        other
        for other in history
        if other.id != task.id
        and other.spec_version == task.spec_version
        and other.job_iteration == task.job_iteration
        and ended_by_itself(other)
        and not awaits_start(other)
        and creation_order(other) < creation_order(task)
        and (since is None or other.status.timestamp >= since)
    ]
