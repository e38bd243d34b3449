"""Rule 8: finds the newest record of each volume after a restore or a forced new cluster. Pure.

Agents save each record before they act on it. So a record is the newest that has had any effect
if both of its nodes have saved no later one. A node that has no record at all proves nothing:
it may have deleted its copy after the volume moved on.
"""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.replication.changes import change, creation, moved_claims
from manager.orchestration.replication.nodes import is_up
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.replicated_volumes import (
    exists,
    fresh_report,
    has_plain_volume,
)
from manager.state.view import View, is_confirmed
from shoal.model.changes import Decision, Delete, Group, Update
from shoal.model.ids import IdSource, NodeID
from shoal.model.replication.records import (
    COPIES,
    DiscardedCopy,
    ReplicatedVolume,
    VolumeRecord,
)
from shoal.model.volumes.locations import VolumeClaim

UNCONFIRMED = -1
"""The incarnation of a record that the store lacked."""

Saved = dict[NodeID, VolumeRecord]
"""The records that nodes have saved under one name."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Adopt newer records from the nodes, and confirm those that are known to be the newest."""
    del key, ids
    saved: dict[str, Saved] = {}
    for node, record in _saved_records(view):
        saved.setdefault(record.name, {})[node] = record
    groups = [
        _settle(view, volume, saved.get(volume.name, {}), now)
        for volume in view.all_keyed(ReplicatedVolume)
        if not is_confirmed(view, volume)
    ]
    groups += [
        _adopt(view, records, now)
        for name, records in sorted(saved.items())
        if view.keyed(ReplicatedVolume, name) is None
    ]
    return Decision(groups=tuple(group for group in groups if group is not None))


def is_newest(record: VolumeRecord, saved: Saved) -> bool:
    """Whether each node of a record has reported it, or an earlier one."""
    return all(
        node in saved and saved[node].uid == record.uid and saved[node].epoch <= record.epoch
        for node in record.copies
    )


def _saved_records(view: View) -> Iterator[tuple[NodeID, VolumeRecord]]:
    for node in view.nodes():
        report = fresh_report(view, node.id)
        for copy in report.copies if report is not None else ():
            order = view.keyed(DiscardedCopy, f"{node.id}/{copy.record.uid}")
            if order is None or not order.discard.applies_to(copy.record):
                yield node.id, copy.record


def _settle(view: View, volume: ReplicatedVolume, saved: Saved, now: datetime) -> Group | None:
    record = volume.record
    same = [other for other in saved.values() if other.uid == record.uid]
    newest = max((record, *same), key=lambda other: other.epoch)
    if newest.epoch > record.epoch:
        former = tuple(dict.fromkeys((*volume.former, *record.copies)))
        former = tuple(node for node in former if node not in newest.copies)
        adopted = Update(replace(volume, record=newest, former=former, updated_at=now))
        changes = (adopted, *moved_claims(view, volume, newest.primary))
        return Group(changes, f"a node has a newer record of volume {volume.name}")
    is_one_nodes_word = volume.incarnation == UNCONFIRMED and len(set(record.copies)) < COPIES
    if is_newest(record, saved) and not is_one_nodes_word:
        reason = f"the nodes of volume {volume.name} have confirmed its record"
        return Group(tuple(change(view, volume, record, now)), reason)
    if later := {
        n: saved[n] for n in record.copies if n in saved and saved[n].uid != record.uid
    }:
        return _adopt(view, later, now)  # the volume was removed, and its name used again
    if same or not all(fresh_report(view, node) for node in record.copies):
        return None
    if (node := _node_with_directory(view, record)) is not None:
        reason = f"volume {volume.name} has become a plain volume since the backup"
        return Group((Delete(volume), *moved_claims(view, volume, node)), reason)
    return _adopt(view, saved, now) if saved else None


def _adopt(view: View, saved: Saved, now: datetime) -> Group | None:
    """Store a record that only nodes have, unless the volume has become a plain one since."""
    record = max(saved.values(), key=lambda other: (other.epoch, other.uid))
    is_foreign = saved.keys().isdisjoint(record.copies)  # the host was in a cluster before
    if _node_with_directory(view, record) or (is_foreign and exists(view, record.name)):
        return None
    if _is_claimed_as_plain(view, record.name):
        return None
    reason = f"a node has a copy of volume {record.name}, which the store lacked"
    return Group((creation(view, record, now, UNCONFIRMED),), reason)


def _node_with_directory(view: View, record: VolumeRecord) -> NodeID | None:
    reporting = (node for node in record.copies if fresh_report(view, node))
    return next((n for n in reporting if has_plain_volume(view, n, record.name)), None)


def _is_claimed_as_plain(view: View, name: str) -> bool:
    """Whether a service uses a plain volume of this name, as its node has confirmed."""
    nodes = {claim.node_id for claim in view.all_keyed(VolumeClaim) if claim.volume == name}
    return any(
        has_plain_volume(view, node, name) and (node, name) not in outdated_copies(view)
        for node in nodes
        if is_up(view, node) or fresh_report(view, node)
    )
