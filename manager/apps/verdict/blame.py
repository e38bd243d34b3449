"""Finds the task that shows why a service has failed. Pure."""

from collections.abc import Sequence

from manager.orchestration.tasks.readiness import Readiness, trouble_of
from manager.state.serving import is_unhealthy
from manager.state.start_failures import is_blamed_on_node, start_error
from manager.state.view import View, creation_order
from shoal.model.objects import Service, Task
from shoal.model.rollouts import Trouble, Watch
from shoal.model.states import TaskState

EXITED = (TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE)


def blaming(view: View, task: Task, message: str = "") -> Trouble:
    """Return the trouble that a task shows. It outlasts the task."""
    is_placed = task.status.state > TaskState.PENDING
    node = view.node(task.node_id) if task.node_id and is_placed else None
    return Trouble(message or trouble_of(task), task.id, task.name, node.name if node else "")


def cause_of(
    view: View, service: Service, watch: Watch, coming: Sequence[Task] = ()
) -> Trouble:
    """Explain why the updater paused or rolled back the update."""
    ended = [
        task
        for task in view.tasks_of_service(service.id)
        if task.id not in watch.old
        and task.status.state in EXITED
        and not is_blamed_on_node(view, task)
    ]
    ended += filter(is_unhealthy, view.tasks_of_service(service.id))
    if suspects := ended or (() if watch.crashes else coming):
        return blaming(view, max(suspects, key=creation_order))
    return watch.suspect or Trouble("its update was stopped")


def node_faults(view: View, tasks: Readiness, watch: Watch) -> dict[str, str]:
    """Return why nodes could not start tasks during the watch, by node name."""
    return {
        node.name: start_error(task)
        for task in tasks.retried
        if task.id not in watch.old and task.node_id and (node := view.node(task.node_id))
    }
