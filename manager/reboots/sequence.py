"""Chooses the order of a rolling reboot, so that services stop as seldom as possible. Pure.

A task that moves to a node whose turn is still to come has to move again. The leader orders the
remaining nodes before each turn. Unless the cluster has changed, that keeps the plan's order.
"""

from collections import Counter
from collections.abc import Sequence

from manager.orchestration.replication.groups import all_groups
from manager.orchestration.scheduler.volume_hosts import has_local_data
from manager.orchestration.tasks.update_rules import moves_without_stop
from manager.state.serving import gets_requests
from manager.state.view import View, loses_quorum
from shoal.model.defaults import is_job
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.states import Availability


def in_reboot_order(view: View, nodes: Sequence[Node], leader: NodeID | None) -> list[Node]:
    """Order the nodes by these rules, the strongest first.

    1. A manager that the quorum needs is last, because a new kernel may not boot.
    2. The node of a volume's second copy is before that of its primary.
    3. Workers are before managers, and the leader is after the other managers.
    4. If all nodes reboot, the first one has the fewest tasks that stop in a move.
    5. The given order.
    """
    chosen = {node.id for node in nodes}
    has_other_node = any(
        node.id not in chosen and node.spec.availability == Availability.ACTIVE
        for node in view.nodes()
    )
    swaps, left, ordered = _swapped_services(view), list(nodes), list[Node]()
    while left:
        candidates = [node for node in left if not loses_quorum(view, node)] or left
        counts_moves = not (ordered or has_other_node)
        ranks = [
            (
                sum(swaps[node.id, other.id] for other in candidates),
                node.manager is not None,
                node.id == leader,
                _stops_in_moves(view, node) if counts_moves else 0,
            )
            for node in candidates
        ]
        ordered.append(candidates[ranks.index(min(ranks))])
        left.remove(ordered[-1])
    return ordered


def _swapped_services(view: View) -> Counter[tuple[NodeID, NodeID]]:
    """Count by pair of nodes how many more services stop twice if the first one goes first."""
    services = Counter[tuple[NodeID, NodeID]]()
    for group in all_groups(view):
        record = group.volumes[0].record
        if record.secondary is not None:
            services[record.primary, record.secondary] += len(group.specs)
            services[record.secondary, record.primary] -= len(group.specs)
    return +services


def _stops_in_moves(view: View, node: Node) -> int:
    """Count the node's replicas without data that stop before their successors start."""
    return sum(
        not (moves_without_stop(view, service) or has_local_data(view, task))
        for task in view.tasks_of_node(node.id)
        if task.slot and gets_requests(view, task) and not is_job(task.service_spec)
        if (service := view.service(task.service_id)) is not None
    )
