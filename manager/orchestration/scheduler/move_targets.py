"""What the scheduler needs to know about the moves of `rebalance`. Pure."""

from datetime import datetime

from manager.state.node_fit.filters import Demand, Filter
from manager.state.node_fit.nodeinfo import Load
from manager.state.start_failures import AVOIDED_FOR, start_error
from manager.state.view import View
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Task
from shoal.model.services.rebalancing import Move, TaskMoves
from shoal.model.states import TaskState
from shoal.model.stored_causes import StoredCause, Why, ended_with_host


def target_of(view: View, task: Task) -> NodeID | None:
    """Return the node that was chosen for a task, if it is the first try of a move."""
    record = view.keyed(TaskMoves, task.service_id)
    move = record.move if record is not None else None
    if move is None or task.node_id is not None or task.slot != move.slot:
        return None
    return None if _tries(view, task.service_id, move) else move.target


def failed_targets(view: View, task: Task, now: datetime) -> set[NodeID]:
    """Return the nodes on which a moved task like this one has just failed."""
    record = view.keyed(TaskMoves, task.service_id)
    if record is None or record.spec_version != task.spec_version:
        return set()
    failed = {node for node, at in record.failed.items() if now < at + AVOIDED_FOR}
    if record.move and has_failed(view, task.service_id, record.move):  # not yet recorded
        failed.add(record.move.target)
    return failed


def has_failed(view: View, service: ServiceID, move: Move) -> bool:
    """Whether a task of the move has failed on its target, or could not be started there."""
    return any(is_own_failure(t) or start_error(t) for t in _tries(view, service, move))


def is_own_failure(task: Task) -> bool:
    """Whether the task has failed, and not because its host went off."""
    is_failed = task.status.state in (TaskState.FAILED, TaskState.REJECTED)
    return is_failed and not ended_with_host(task.status.err)


def _tries(view: View, service: ServiceID, move: Move) -> list[Task]:
    return [
        task
        for task in view.tasks_of_service(service)
        if task.slot == move.slot and task.created_at >= move.at and task.node_id == move.target
    ]


def only_on(*nodes: NodeID) -> Filter:
    """Return a filter that refuses all other nodes."""
    allowed = frozenset(nodes)

    def check(demand: Demand, node: Node, load: Load) -> StoredCause | None:
        del demand, load
        return None if node.id in allowed else Why.OTHER("the task moves to another node")

    return check
