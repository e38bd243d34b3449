"""Turns a new record into store changes, with everything that must change with it. Pure."""

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.replication.nodes import copy_on, is_gone, is_up
from manager.orchestration.replication.rules import has_usable_copy
from manager.orchestration.scheduler.replicated_volumes import hostname_of
from manager.state.keyed_changes import put
from manager.state.view import View, incarnation_of, is_confirmed
from shoal.model.changes import Change, Delete, Update
from shoal.model.ids import NodeID
from shoal.model.replication.records import (
    Discard,
    DiscardedCopy,
    ReplicatedVolume,
    VolumeRecord,
)
from shoal.model.replication.requests import VolumeRequest
from shoal.model.volumes.locations import VolumeClaim

EPOCHS_PER_INCARNATION = 1 << 20


def next_epoch(view: View, volume: ReplicatedVolume) -> int:
    """Return the epoch of a record's next change.

    Rule 8: after a restore, a node that is away may hold an epoch that nobody else knows. So
    each incarnation of the cluster has epochs above those of all earlier ones.
    """
    if is_confirmed(view, volume):
        return volume.record.epoch + 1
    return max(volume.record.epoch + 1, incarnation_of(view) * EPOCHS_PER_INCARNATION)


def creation(view: View, record: VolumeRecord, now: datetime, incarnation: int) -> Change:
    """Return the change that stores a record, in place of any other of the same name."""
    volume = ReplicatedVolume(
        id=ReplicatedVolume.id_for(record.name),
        created_at=now,
        updated_at=now,
        record=record,
        incarnation=incarnation,
        stale_since=None if record.is_redundant else now,
    )
    return put(view, replace(volume, hostnames=_hostnames(view, volume, record.copies)))


def change(
    view: View, volume: ReplicatedVolume, record: VolumeRecord, now: datetime
) -> list[Change]:
    """Return the changes that replace a volume's record, raise its epoch and confirm it."""
    record = replace(record, epoch=next_epoch(view, volume))
    former = [node for node in holders(view, volume) if node not in record.copies]
    discards: list[Change] = []
    if has_two_live_copies(view, record):
        discard = Discard(name=record.name, uid=record.uid, epoch=record.epoch)
        discards, former = [_discarding(view, node, discard, now) for node in former], []
    changed = replace(
        volume,
        updated_at=now,
        record=record,
        incarnation=incarnation_of(view),
        former=tuple(former),
        hostnames=_hostnames(view, volume, (*record.copies, *former)),
        stale_since=None if record.is_redundant else volume.stale_since or now,
        away_since=volume.away_since if record.secondary == volume.record.secondary else None,
    )
    return [Update(changed), *discards, *moved_claims(view, volume, record.primary)]


def has_two_live_copies(view: View, record: VolumeRecord) -> bool:
    """Whether a replaced copy may go. A record also names copies whose nodes are both lost."""
    return record.is_redundant and all(
        is_up(view, node) and has_usable_copy(view, node, record) for node in record.current
    )


def removal(
    view: View, volume: ReplicatedVolume, now: datetime, *, keeps_directory: bool
) -> list[Change]:
    """Return the changes that delete a volume, or leave its primary a plain directory."""
    claims = () if keeps_directory else _claims(view, volume.name)
    discards = discarding_all(view, volume, now, keeps_directory=keeps_directory)
    return [Delete(volume), *discards, *map(Delete, claims)]


def discarding_all(
    view: View, volume: ReplicatedVolume, now: datetime, *, keeps_directory: bool = False
) -> Iterator[Change]:
    """Yield an order to delete its copy for each node that may have one."""
    record = volume.record
    discard = Discard(name=record.name, uid=record.uid, epoch=next_epoch(view, volume))
    for node in holders(view, volume):
        keeps = keeps_directory and node == record.primary
        yield _discarding(view, node, replace(discard, keeps_directory=keeps), now)


def holders(view: View, volume: ReplicatedVolume) -> list[NodeID]:
    """Return the nodes that may have a copy and have not been told to delete it.

    A host that was removed and has joined again has a new ID; only its report shows its copy.
    """
    record = volume.record
    reporting = [
        node.id
        for node in view.nodes()
        if (copy := copy_on(view, node.id, record)) and copy.record.epoch <= record.epoch
        if view.keyed(DiscardedCopy, f"{node.id}/{record.uid}") is None
    ]
    named = dict.fromkeys((*record.copies, *volume.former, *reporting))
    return [node for node in named if not is_gone(view, node)]


def moved_claims(view: View, volume: ReplicatedVolume, node: NodeID) -> list[Change]:
    """Point a volume's claims at a node."""
    return [
        Update(replace(claim, node_id=node, hostname=hostname_of(view, volume, node)))
        for claim in _claims(view, volume.name)
        if claim.node_id != node
    ]


def failing(request: VolumeRequest, error: str, now: datetime) -> Change:
    """Return the change that ends a user's request with an error."""
    return Update(replace(request, error=error, updated_at=now))


def _claims(view: View, name: str) -> list[VolumeClaim]:
    return [claim for claim in view.all_keyed(VolumeClaim) if claim.volume == name]


def _discarding(view: View, node: NodeID, discard: Discard, now: datetime) -> Change:
    key = DiscardedCopy.id_for(f"{node}/{discard.uid}")
    return put(view, DiscardedCopy(id=key, created_at=now, node_id=node, discard=discard))


def _hostnames(view: View, volume: ReplicatedVolume, nodes: Iterable[NodeID]) -> dict[str, str]:
    return {node: hostname_of(view, volume, node) for node in nodes}
