"""Decides which tasks keep running when they are unhealthy. Pure."""

from manager.lifecycle.app_facts import AppFacts
from manager.view import View
from shoal.model.apps.unhealthy_members import UnhealthyMember
from shoal.model.apps.versions import app_of
from shoal.model.objects import Task


def is_spared(view: View, task: Task, app: AppFacts) -> bool:
    """Whether the task is a cluster's member that the leader has not decided to replace."""
    if task.service_spec.name not in app.members:
        return False
    record = record_of(view, task)
    return record is None or not record.is_replaced


def record_of(view: View, task: Task) -> UnhealthyMember | None:
    return view.keyed(UnhealthyMember, f"{app_of(task.service_spec.labels)}/{task.id}")
