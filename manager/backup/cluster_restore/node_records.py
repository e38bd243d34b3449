"""Updates the cluster and node records after a restore. Pure."""

from collections.abc import Container, Iterator, Mapping
from datetime import datetime

from msgspec.structs import replace

from manager.nodes.membership.force_new_cluster import new_incarnation
from manager.state.view import View, managers_in
from shoal.model.changes import Change, Create, Update
from shoal.model.cluster_backups import HostState
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Cluster, ManagerInfo, Node
from shoal.model.spec.node import NodeSpec
from shoal.model.states import Availability, NodeRole, NodeState

States = Mapping[NodeID, HostState]


def next_incarnation(cluster: Cluster, states: States, now: datetime) -> int:
    """Return a cluster incarnation number higher than any used before.

    It exceeds both the current time (for offline nodes) and every number that the nodes report.
    """
    known = (cluster.incarnation, *(state.stamp.incarnation for state in states.values()))
    return max(int(now.timestamp() * 1000), max(known) + 1)


def add_new_nodes(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Add nodes that have joined since the backup, with the subnets that they use."""
    owners = {node.subnet: node for node in view.nodes() if node.subnet}
    for identity, state in sorted(states.items()):
        known, subnet = view.node(identity), state.assignments.mesh.subnet
        if known is not None and (known.subnet or not subnet):
            continue
        if (owner := owners.get(subnet)) is not None:
            if owner.id in states:
                subnet = ""
            else:  # it was removed, and its subnet was reassigned
                yield Update(replace(owner, subnet=""))
        spec = NodeSpec(role="worker", availability="active")
        node = known or Node(id=identity, created_at=now, updated_at=now, spec=spec)
        if subnet:
            node = owners[subnet] = replace(node, subnet=subnet)
        yield Create(node) if known is None else Update(node)


def become_only_manager(
    view: View, me: NodeID, info: ManagerInfo, incarnation: int, now: datetime
) -> Iterator[Change]:
    for change in new_incarnation(view, me, info, now).changes:
        if isinstance(change.object, Cluster):
            yield Update(replace(change.object, incarnation=incarnation))
        else:
            yield change


def surviving_managers(
    backup: View, states: States, certified: Container[NodeID]
) -> set[NodeID]:
    """Return the nodes that are still managers; `certified` have a manager certificate.

    A demoted node may keep its certificate and lie. So every reported manager list must include
    the node, and another node or the backup must confirm it.
    """
    lists = {
        node: {manager.node_id for manager in state.assignments.managers.managers}
        for node, state in states.items()
        if state.assignments.managers.managers
    }
    return {
        node
        for node in lists
        if node in certified
        and all(node in listed for listed in lists.values())
        and (len(lists) > 1 or node in managers_in(backup))
    }


def mark_returning(view: View, survivors: Container[NodeID]) -> Iterator[Change]:
    """Keep surviving managers' role, so that placement constraints still match."""
    for node in view.nodes():
        if node.id in survivors:
            yield Update(replace(node, role=NodeRole.MANAGER))


def mark_ready(view: View, states: States) -> Iterator[Change]:
    """Mark the nodes that responded as ready, so that they keep their tasks."""
    for node in view.nodes():
        if node.id in states:
            ready = replace(node, state=NodeState.READY, message="", down_since=None)
            yield Update(replace(ready, lost_since=None, answered_at=None, doubted=""))


def end_past_drains(view: View, known: Container[TaskID]) -> Iterator[Change]:
    """Reactivate drained nodes that were given tasks since the backup."""
    for node in view.nodes():
        if node.spec.availability == Availability.DRAIN and any(
            task.wanted and task.attached is None and task.id not in known
            for task in view.tasks_of_node(node.id)
        ):
            yield Update(replace(node, spec=replace(node.spec, availability="active")))
