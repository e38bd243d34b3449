"""Decides which tasks keep running when they are unhealthy. Pure.

Stopping an unhealthy task helps only if a new one follows. Where that depends on the time or on
other tasks or nodes, the task is spared until the leader marks its record as replaced.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from manager.state.app_policies.app_facts import AppFacts
from manager.state.app_policies.restart_policy import may_restart, used_attempts
from manager.state.member_groups import group_of
from manager.state.serving import is_on_down_node, is_unhealthy
from manager.state.slot_marks import had_ended
from manager.state.view import View
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_job, restart_rule
from shoal.model.objects import Task
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, parse_cause


def is_spared(view: View, task: Task, app: AppFacts) -> bool:
    """Whether the task's agent must only report that it is unhealthy, and not stop it."""
    spec = task.service_spec
    if not app.is_deployed or is_temporary(spec.labels):
        return False
    is_judged_by_leader = (
        spec.name in app.members or is_job(spec) or _may_lack_successor(view, task)
    )
    if not is_judged_by_leader and may_restart(view, task, _history(view, task)):
        return False
    record = record_of(view, task)
    return record is None or not record.is_replaced


def _may_lack_successor(view: View, task: Task) -> bool:
    """Whether the next task could not simply take this one's place, with the same image."""
    service = view.service(task.service_id)
    node = view.node(task.node_id) if task.node_id is not None else None
    if service is None or node is None:
        return False
    is_changed = (
        task.spec_version != service.spec_version and task.spec != service.spec.task_template
    )
    return is_changed or node.spec.availability != Availability.ACTIVE


def why_not_replaced(view: View, task: Task, now: datetime) -> str:
    """Return why an unhealthy task runs on, whether or not it is a cluster's member; or ""."""
    if is_job(task.service_spec) and task.status.state < TaskState.RUNNING:
        # A migration often has the image of a server, with a check that only the server passes.
        return "it is a job that has never been healthy, and may still complete"
    if not may_restart(view, task, _history(view, task), now):
        return "its restart policy allows no replacement"
    return ""


def next_attempt_at(view: View, task: Task, now: datetime) -> datetime | None:
    """Return when the oldest attempt of the task's slot has left the policy's window."""
    window = restart_rule(task.service_spec).window
    attempts = used_attempts(task, _history(view, task), now) if window else ()
    oldest = min((attempt.status.timestamp for attempt in attempts), default=None)
    return oldest + window + timedelta(seconds=1) if oldest else None


def keeps_published_ports(view: View, task: Task) -> bool:
    """Whether an unhealthy task gets its ports' connections while no other task serves.

    That is so in Docker. The clients of a cluster's member should fail over to another member.
    """
    runs = task.wanted and task.status.state is TaskState.RUNNING and is_unhealthy(task)
    return (
        runs and not is_on_down_node(view, task) and group_of(view, task.service_spec) is None
    )


def was_stopped_while_unhealthy(task: Task) -> bool:
    """Whether a task has failed only because it was unhealthy when a manager stopped it."""
    has_failed = parse_cause(task.status.err).kind is Why.STOPPED_UNHEALTHY
    return has_failed and not task.wanted and not had_ended(task)


def record_of(view: View, task: Task) -> UnhealthyMember | None:
    return view.keyed(UnhealthyMember, f"{app_of(task.service_spec.labels)}/{task.id}")


def _history(view: View, task: Task) -> Sequence[Task]:
    """Return the tasks of the task's slot, if its restart policy counts them."""
    if not restart_rule(task.service_spec).max_attempts:
        return ()
    return [
        other
        for other in view.tasks_of_service(task.service_id)
        if other.slot == task.slot and (task.slot or other.node_id == task.node_id)
    ]
