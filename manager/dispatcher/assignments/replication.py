"""Builds each node's part of the replicated volumes. Pure.

An unconfirmed record (rule 8) is withheld. Its nodes go on with the records that they have
saved, so that nothing is formatted, converted or deleted on the word of an old store.
"""

from collections import defaultdict
from collections.abc import Sequence

from manager.orchestration.replication.nodes import is_down
from manager.orchestration.replication.older_copies import assigned_history
from manager.state.view import View, is_confirmed, takes_quorum_along
from shoal.model.ids import NodeID
from shoal.model.replication.records import (
    AssignedReplication,
    Discard,
    DiscardedCopy,
    ReplicatedVolume,
    VolumeRecord,
)


def assigned_replication(view: View) -> dict[NodeID, AssignedReplication]:
    """Return the part of each node that has or had a copy."""
    records = defaultdict[NodeID, list[VolumeRecord]](list)
    withheld = defaultdict[NodeID, list[str]](list)
    peers = defaultdict[NodeID, set[NodeID]](set)
    for volume in view.all_keyed(ReplicatedVolume):
        for node in (*volume.record.copies, *volume.former):
            peers[node].update(volume.record.copies)
            if is_confirmed(view, volume):
                records[node].append(volume.record)
            else:
                withheld[node].append(volume.name)
    discards = defaultdict[NodeID, list[Discard]](list)
    for copy in view.all_keyed(DiscardedCopy):
        discards[copy.node_id].append(copy.discard)
    return {
        node: _part(
            view, node, records[node], withheld[node], discards[node], sorted(peers[node])
        )
        for node in {*peers, *discards}
    }


def _part(
    view: View,
    own: NodeID,
    records: Sequence[VolumeRecord],
    withheld: Sequence[str],
    discards: Sequence[Discard],
    peers: Sequence[NodeID],
) -> AssignedReplication:
    nodes = {peer: node for peer in peers if (node := view.node(peer)) is not None}
    return AssignedReplication(
        records=tuple(records),
        unconfirmed=tuple(withheld),
        histories=tuple(assigned_history(view, own, record) for record in records),
        discards=tuple(discards),
        addresses={peer: node.addr for peer, node in nodes.items() if node.addr},
        down=tuple(p for p in peers if is_down(view, p) or takes_quorum_along(view, p)),
    )
