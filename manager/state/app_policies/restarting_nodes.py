"""Decides which nodes keep their tasks while their daemons restart. Pure."""

from manager.state.view import View, is_shutting_down
from shoal.model.ids import NodeID
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import Node
from shoal.model.states import Availability, NodeState


def is_restarting(view: View, node: Node) -> bool:
    """Whether the node has no session, and is expected back from a restart of its daemons.

    A drain ends the wait, because the user wants the tasks elsewhere, or the node removed. A
    manager without tasks is often drained for good.
    """
    if node.is_connected or node.state is not NodeState.READY or node.left:
        return False
    if view.keyed(NodeRestart, node.id) is None or is_shutting_down(view, node.id):
        return False
    if node.spec.availability != Availability.DRAIN:
        return True
    return node.manager is not None and all(task.ended for task in view.tasks_of_node(node.id))


def is_overdue(view: View, node: Node) -> bool:
    """Whether only its restart keeps the node from being down.

    It keeps its tasks, but counts as down wherever that replaces none.
    """
    record = view.keyed(NodeRestart, node.id)
    if record is None or record.overdue_loss is None:
        return False
    return record.overdue_loss == node.lost_since and is_restarting(view, node)


def counts_as_ready(view: View, node: Node) -> bool:
    """Whether the node's daemons can be expected to answer, now or within seconds."""
    return node.state is NodeState.READY and not is_overdue(view, node)


def recorded_restarts(view: View) -> list[tuple[Node, NodeRestart]]:
    """Return the records of existing nodes, also of those that have just returned."""
    records = view.all_keyed(NodeRestart)
    found = ((view.node(NodeID(record.id.partition("/")[2])), record) for record in records)
    return [(node, record) for node, record in found if node is not None]


def restarting_nodes(view: View) -> list[Node]:
    return [node for node, _ in recorded_restarts(view) if is_restarting(view, node)]


def may_miss_announcements(view: View) -> bool:
    """Whether a manager restarts, so that other nodes may be unable to announce theirs."""
    return any(
        node.manager is not None and not record.is_presumed
        for node, record in recorded_restarts(view)
    )
