"""Names the file system on which a task has run out of space."""

from msgspec.structs import replace

from manager.monitoring.problems.causes import Cause
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.wording import listed, sentences
from manager.state.view import View
from shoal.model.api.host_problems import DISK_FULL
from shoal.model.api.problems import Severity
from shoal.model.objects import Task


def with_file_system(view: View, cause: Cause, task: Task, facts: Facts) -> Cause:
    """Add to the cause "a disk is full" what the task's node reports about its disks."""
    node = view.node(task.node_id) if task.node_id else None
    if node is None or (usage := facts.usages.get(node.id)) is None:
        return cause
    full = [
        problem.file_system
        for problem in usage.problems
        if problem.id.startswith(DISK_FULL) and problem.severity is not Severity.WARNING
    ]
    if full:
        return replace(cause, summary=f"the file system {listed(full)} on {node.name} is full")
    elsewhere = (
        f"Node {node.name} reports no full file system now, so check the task's own: a tmpfs,"
        " /dev/shm, a bind mount, or a volume with a disk of its own"
    )
    return replace(cause, reason=sentences(cause.reason, elsewhere))
