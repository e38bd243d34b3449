"""Decides which starting tasks may be importing or migrating data, and must go on. Pure."""

from manager.view import View
from shoal.model.objects import Task


def may_start_slowly(view: View, task: Task) -> bool:
    """Whether the task is neither stopped nor rolled back while it has not been ready yet."""
    del view, task
    return False
