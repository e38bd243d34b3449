"""Looks up what nodes have reported about their volumes. Pure."""

from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from shoal.model.volumes.locations import NodeVolumeDetails, VolumeDetails


def details_of(view: View, node: NodeID) -> VolumeDetails | None:
    """Return a node's volume details, if it reports any."""
    # COMPAT(peer 0.2): None for an agent before 0.3.
    known = view.keyed(NodeVolumeDetails, node)
    return known.details if known is not None else None


def node_of_copy(view: View, node: NodeID, hostname: str) -> Node | None:
    """Find a node by id, or by hostname if its host was removed and rejoined."""
    return view.node(node) or next((n for n in view.nodes() if n.hostname == hostname), None)


def replication_of(view: View, node: NodeID) -> ReplicationReport | None:
    """Return a node's report on its copies; None for an agent that cannot replicate."""
    known = view.keyed(NodeReplication, node)
    return known.report if known is not None else None
