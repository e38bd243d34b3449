"""Updates the members of a restored mesh. Pure.

The nodes that responded did so through this host's WireGuard device. So its peers have their
current keys, also of nodes that have joined since the backup.
"""

from collections.abc import Iterator, Mapping
from datetime import datetime

from manager.state.keyed_changes import insert
from manager.state.mesh.admission import member_of
from manager.state.view import View, mesh_of
from shoal.model.api.mesh import MeshMembership
from shoal.model.changes import Change, Delete
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshMember, MeshPeer

Peers = Mapping[NodeID, MeshPeer]


def check_host(backup: View, membership: MeshMembership | None) -> None:
    """Refuse a host that is not in the backup's mesh, or is in one that the backup lacks."""
    settings = mesh_of(backup)
    wanted = settings.subnet if settings is not None else ""
    present = membership.topology.subnet if membership is not None else ""
    if wanted and present != wanted:
        raise FailedPrecondition(
            f"the backup's cluster has the mesh {wanted}, and this host is not in it: use"
            " `shoal restore` on a host that is in no cluster"
        )
    if present and not wanted:
        raise FailedPrecondition(
            "the backup's cluster has no mesh, and this host is in one: restore it on a host"
            " that is in no cluster, and do not advertise a mesh address"
        )


def current_peers(membership: MeshMembership | None, addresses: Mapping[NodeID, str]) -> Peers:
    """Return the peers of the nodes that run at these mesh addresses."""
    peers = {peer.address: peer for peer in membership.topology.peers} if membership else {}
    return {node: peers[address] for node, address in addresses.items() if address in peers}


def remove_replaced(view: View, peers: Peers) -> Iterator[Change]:
    """Delete the members whose node, address or key belongs to a running host."""
    addresses = {peer.address for peer in peers.values()}
    keys = {peer.public_key for peer in peers.values()}
    for member in view.all_keyed(MeshMember):
        if member.node_id in peers or member.address in addresses or member.public_key in keys:
            yield Delete(member)


def add_running(peers: Peers, now: datetime) -> Iterator[Change]:
    for node, peer in peers.items():
        yield insert(member_of(peer, node, now))
