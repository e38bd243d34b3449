"""Decides which containers their node restarts while it has no manager. Pure."""

from manager.lifecycle.app_facts import AppFacts
from manager.view import View
from shoal.model.objects import Task


def restarts_locally(view: View, task: Task, app: AppFacts) -> bool:
    """Whether the task's node restarts its container after a crash, if it has no manager."""
    del view, task, app
    return False
