"""Builds the mesh's topology from its members and their reports. Pure."""

from collections import Counter, defaultdict
from collections.abc import Mapping

from msgspec.structs import replace

from manager.state.view import View, mesh_of
from shoal.model.formats.addresses import address_to_int
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshMember, MeshPeer, MeshReport, MeshTopology, NodeMeshReport
from shoal.model.states import NodeRole
from shoal.model.validate.mesh import MAX_ENDPOINTS


def topology_of(view: View) -> MeshTopology | None:
    """Return the hosts of the mesh, without removed ones; None if the cluster has no mesh."""
    return Topologies(view).current


def is_removed(view: View, member: MeshMember) -> bool:
    """Whether a member's node was removed from the cluster, or has left it."""
    if not member.node_id:
        return False
    node = view.node(NodeID(member.node_id))
    return node is None or node.left


class Topologies:
    """The topology that each node gets.

    A removed host learns of its removal from a manager. So until its member is deleted, it
    stays a peer of the managers, and of the relays through which it may reach them.
    """

    def __init__(self, view: View) -> None:
        self.current: MeshTopology | None = None
        self._removed: list[tuple[MeshPeer, set[str]]] = []
        if (settings := mesh_of(view)) is None:
            return
        members = view.all_keyed(MeshMember)
        reports = {
            member.address: stored.report
            for member in members
            if (stored := view.keyed(NodeMeshReport, member.node_id)) is not None
        }
        observed = _observations(reports)
        present = {member.address for member in members if not is_removed(view, member)}
        peers = []
        for member in sorted(members, key=lambda member: address_to_int(member.address)):
            observers = observed.get(member.address, {})
            peer = _peer(view, member, reports.get(member.address), observers)
            if member.address in present:
                peers.append(peer)
            else:  # its own report was deleted with its node
                direct = _sorted_addresses(set(observers))
                removed = replace(
                    peer, allows_relay=False, is_manager=False, direct_peers=direct
                )
                self._removed.append((removed, set(observers)))
        self.current = MeshTopology(
            subnet=settings.subnet,
            peers=tuple(peers),
            is_join_port_open=settings.is_join_port_open,
        )

    def of(self, node: NodeID) -> MeshTopology | None:
        """Return the topology for one node."""
        if self.current is None or not self._removed:
            return self.current
        peers = self.current.peers
        me = next((peer for peer in peers if peer.node_id == node), None)
        if me is None:
            return self.current
        managers = {peer.address for peer in peers if peer.is_manager}
        kept = [
            removed
            for removed, direct in self._removed
            if me.is_manager or (me.allows_relay and me.address in direct and managers - direct)
        ]
        ordered = sorted((*peers, *kept), key=lambda peer: address_to_int(peer.address))
        return replace(self.current, peers=tuple(ordered))


def _observations(reports: Mapping[str, MeshReport]) -> dict[str, dict[str, str]]:
    """Return, for each host, the endpoint at which each other host sees it."""
    observed = defaultdict[str, dict[str, str]](dict)
    for observer, report in reports.items():
        for path in report.seen:
            if path.peer != observer:
                observed[path.peer][observer] = path.endpoint
    return observed


def _peer(
    view: View, member: MeshMember, report: MeshReport | None, observers: Mapping[str, str]
) -> MeshPeer:
    node = view.node(NodeID(member.node_id))
    counts = Counter(observers.values())
    most_seen = sorted(counts, key=lambda endpoint: (-counts[endpoint], endpoint))
    seen = {path.peer for path in report.seen} if report is not None else set()
    return MeshPeer(
        address=member.address,
        public_key=member.public_key,
        name=(node.hostname if node is not None else "") or member.name,
        node_id=member.node_id,
        is_manager=node is not None and node.assigned_role is NodeRole.MANAGER,
        port=member.port,
        allows_relay=member.allows_relay,
        given_endpoints=member.given_endpoints,
        own_addresses=report.own_addresses if report is not None else member.own_addresses,
        seen_endpoints=tuple(most_seen[:MAX_ENDPOINTS]),
        direct_peers=_sorted_addresses(seen - {member.address}),
    )


def _sorted_addresses(addresses: set[str]) -> tuple[str, ...]:
    return tuple(sorted(addresses, key=address_to_int))
