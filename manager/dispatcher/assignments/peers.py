"""The list of all other nodes that each node gets, for its routes. Pure.

Every session needs almost the same list, so each `Peer` is built once. An agent that can
merge them gets only the peers that changed.
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.assignment import Difference, MeshPart, Peer
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_NODE = attrgetter("node_id")


def peer_of(node: object) -> Peer | None:
    """Return a node as the others see it; None while it has no subnet or IP address."""
    if not isinstance(node, Node) or not node.subnet:
        return None
    if not (address := node.data_path_addr or node.addr):
        return None
    return Peer(node_id=node.id, address=address, subnet=node.subnet, tunnel=node.tunnel)


def peers_in(view: View) -> tuple[Peer, ...]:
    """Return all peers by node ID."""
    return tuple(filter(None, map(peer_of, view.nodes())))


def with_peer(peers: tuple[Peer, ...], node: NodeID, peer: Peer | None) -> tuple[Peer, ...]:
    """Set or remove a node's peer. The others keep their identity, and compare quickly."""
    start = bisect_left(peers, node, key=_NODE)
    end = bisect_right(peers, node, lo=start, key=_NODE)
    return peers[:start] + ((peer,) if peer else ()) + peers[end:]


def with_peer_changes(change: Difference, before: MeshPart) -> Difference:
    """Replace a diff's `mesh` by its changed peers, if nothing else in it has changed."""
    after = change.mesh
    if after is None or replace(after, peers=()) != replace(before, peers=()):
        return change
    old = {peer.node_id: peer for peer in before.peers}
    changed = tuple([peer for peer in after.peers if old.pop(peer.node_id, None) is not peer])
    return replace(change, mesh=None, peers=changed, removed_peers=tuple(old))
