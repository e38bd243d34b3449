"""Which tasks get requests: by name, at published ports and through the ingress. Pure."""

from manager.view import View
from shoal.model.objects import Node, Task
from shoal.model.states import NodeState, TaskState


def gets_requests(view: View, task: Task) -> bool:
    """Whether the task gets requests: it runs, is not to stop, and its node is not down.

    The last status from a node that is down remains, and a global service's task there is not
    stopped; it must get no requests in all that time.
    """
    node = view.node(task.node_id) if task.node_id is not None else None
    return node is not None and not is_down(node) and is_wanted_and_running(task)


def is_wanted_and_running(task: Task) -> bool:
    """Whether the task runs (healthy, if it has a health check) and is not to stop."""
    return task.status.state is TaskState.RUNNING and task.wanted


def is_down(node: Node) -> bool:
    """Whether the node is down."""
    return node.state is NodeState.DOWN
