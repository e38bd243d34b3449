"""Looks up what nodes have reported about their volumes. Pure."""

from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from shoal.model.volumes.locations import NodeVolumeDetails, VolumeDetails

_LOST = "-lost"


def lost_disk(node: NodeID) -> NodeID:
    """Return a fake node ID for claims whose disk is lost; it counts as removed."""
    return NodeID(f"{node}{_LOST}")


def is_lost_disk_of_member(view: View, claimed: NodeID) -> bool:
    """Whether a claim's node is still in the cluster, and only lacks the volume."""
    return (
        claimed.endswith(_LOST) and view.node(NodeID(claimed.removesuffix(_LOST))) is not None
    )


def details_of(view: View, node: NodeID) -> VolumeDetails | None:
    """Return a node's volume details, if it reports any."""
    known = view.keyed(NodeVolumeDetails, node)
    return known.details if known is not None else None


def node_of_copy(view: View, node: NodeID, hostname: str) -> Node | None:
    """Find a node by id, or by hostname if its host was removed and rejoined."""
    return view.node(node) or next((n for n in view.nodes() if n.hostname == hostname), None)


def replication_of(view: View, node: NodeID) -> ReplicationReport | None:
    """Return a node's report on its copies; None for an agent that cannot replicate."""
    known = view.keyed(NodeReplication, node)
    return known.report if known is not None else None
