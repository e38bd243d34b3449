"""The cluster, its nodes and its volume claims after a restore. Pure."""

from collections.abc import Iterator, Mapping
from datetime import datetime

from msgspec.structs import replace

from manager.membership.force_new_cluster import new_incarnation
from manager.view import View
from shoal.model.backup import HostState
from shoal.model.changes import Change, Create, Update
from shoal.model.ids import NodeID
from shoal.model.objects import Cluster, ManagerInfo, Node
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeState
from shoal.model.volume_locations import VolumeClaim

States = Mapping[NodeID, HostState]


def next_incarnation(cluster: Cluster, states: States, now: datetime) -> int:
    """Return a number above all earlier ones, also those of other restores of the same backup.

    The clock gives that for hosts that are off; their stamps give it if the clock is behind.
    """
    known = (cluster.incarnation, *(state.stamp.incarnation for state in states.values()))
    return max(int(now.timestamp() * 1000), max(known) + 1)


def add_new_nodes(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Add hosts that have joined since the backup, with the subnets that they use."""
    owners = {node.subnet: node for node in view.nodes() if node.subnet}
    for identity, state in sorted(states.items()):
        known, subnet = view.node(identity), state.assignments.mesh.subnet
        if known is not None and (known.subnet or not subnet):
            continue
        if (owner := owners.get(subnet)) is not None:
            if owner.id in states:
                subnet = ""
            else:  # it was removed, and its subnet was given away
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


def mark_ready(view: View, states: States) -> Iterator[Change]:
    """Hosts that have answered keep their tasks, whatever their state was."""
    for node in view.nodes():
        if node.id in states:
            ready = replace(node, state=NodeState.READY, message="", down_since=None)
            yield Update(replace(ready, lost_since=None, answered_at=None, doubted=""))


def correct_claims(view: View, me: NodeID, states: States, now: datetime) -> Iterator[Change]:
    """A node's id comes without its disk: services must wait for data, not start empty."""
    own = states[me]
    for claim in view.all_keyed(VolumeClaim):
        is_here = claim.volume in own.volumes
        was_this_host = claim.hostname == own.report.description.hostname
        if claim.node_id == me and not is_here and not own.assignments.tasks:
            yield Update(replace(claim, node_id=lost_disk(me), task_created_at=now))
        elif claim.node_id not in states and is_here and was_this_host:
            yield Update(replace(claim, node_id=me, task_created_at=now))


def lost_disk(node: NodeID) -> NodeID:
    """Return an id that no node has, which counts as a removed host."""
    return NodeID(f"{node}-lost")
