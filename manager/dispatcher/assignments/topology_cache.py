"""Caches the mesh's topology for assignments, and rebuilds it after relevant changes. Pure."""

from manager.state.mesh.topology import Topologies
from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshMember, MeshSettings, MeshTopology, NodeMeshReport
from shoal.model.objects import Node


class TopologyAssignments:
    """The topologies that this manager sends to its agents."""

    def __init__(self) -> None:
        self._built: Topologies | None = None

    def note(self, event: Event) -> bool:
        """Return whether the event may have changed a topology that was sent."""
        built = self._built
        if built is None:
            return False
        if isinstance(event.object, MeshSettings | MeshMember | NodeMeshReport) or (
            built.current is not None
            and _peer_fields(event.before) != _peer_fields(event.after)
        ):
            self._built = None
        return self._built is None

    def of(self, view: View, node: NodeID) -> MeshTopology | None:
        if self._built is None:
            self._built = Topologies(view)
        return self._built.of(node)


def _peer_fields(stored: object) -> tuple[object, ...] | None:
    """Return what the topology takes from a node."""
    if not isinstance(stored, Node):
        return None
    return stored.hostname, stored.assigned_role, stored.left
