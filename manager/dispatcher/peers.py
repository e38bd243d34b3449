"""The list of all other nodes that each node gets, for its routes. Pure.

Every session needs almost the same list, so each `Peer` is built once. An agent that can
merge them gets only the peers that changed.
"""

from bisect import bisect_left
from operator import attrgetter

from msgspec.structs import replace

from manager.view import View
from shoal.model.assignment import Difference, MeshPart, Peer
from shoal.model.ids import NodeID


def peers_in(view: View, before: tuple[Peer, ...] = ()) -> tuple[Peer, ...]:
    """Return all peers by node ID. Unchanged ones keep their identity, and compare quickly."""
    known = {peer: peer for peer in before}
    peers = (
        Peer(node_id=node.id, address=address, subnet=node.subnet, tunnel=node.tunnel)
        for node in view.nodes()
        if node.subnet and (address := node.data_path_addr or node.addr)
    )
    return tuple(known.get(peer, peer) for peer in peers)


def peers_of(node: NodeID, peers: tuple[Peer, ...]) -> tuple[Peer, ...]:
    """Return the peers without the node itself."""
    own = bisect_left(peers, node, key=attrgetter("node_id"))
    if own < len(peers) and peers[own].node_id == node:
        return peers[:own] + peers[own + 1 :]
    return peers


def with_peer_changes(change: Difference, before: MeshPart) -> Difference:
    """Replace a diff's `mesh` by its changed peers, if nothing else in it has changed."""
    after = change.mesh
    if after is None or replace(after, peers=()) != replace(before, peers=()):
        return change
    old = {peer.node_id: peer for peer in before.peers}
    changed = tuple([peer for peer in after.peers if old.pop(peer.node_id, None) is not peer])
    return replace(change, mesh=None, peers=changed, removed_peers=tuple(old))
