"""Rule 9: which copies have returned to an earlier state, and a person's choice. Pure."""

from datetime import datetime

from manager.orchestration.replication.nodes import copy_on
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.changes import Change
from shoal.model.ids import NodeID
from shoal.model.replication.history import (
    AssignedHistory,
    ChosenCopy,
    KnownHistory,
    NodeHistories,
)
from shoal.model.replication.records import VolumeRecord


def history_of(view: View, node: NodeID, record: VolumeRecord) -> KnownHistory | None:
    """Return what is known about a node's copy, if that belongs to its last report."""
    histories, copy = view.keyed(NodeHistories, node), copy_on(view, node, record)
    known = histories.copy_of(record.uid) if histories is not None else None
    return known if known and copy and known.epoch == copy.record.epoch else None


def is_older(view: View, node: NodeID, record: VolumeRecord) -> bool:
    """Whether a copy lacks writes that it once had, and no person has accepted that."""
    return assigned_history(view, node, record).missed is not None


def assigned_history(view: View, node: NodeID, record: VolumeRecord) -> AssignedHistory:
    chosen, known = view.keyed(ChosenCopy, record.name), history_of(view, node, record)
    epoch = chosen.epoch if chosen is not None and chosen.uid == record.uid else 0
    missed = known.newest if known and known.is_older and known.newest.epoch >= epoch else None
    return AssignedHistory(uid=record.uid, chosen_epoch=epoch, missed=missed)


def choosing(view: View, record: VolumeRecord, epoch: int, now: datetime) -> Change:
    """Return the change that lets the primary of that epoch overwrite a newer copy."""
    key = ChosenCopy.id_for(record.name)
    return put(view, ChosenCopy(id=key, created_at=now, uid=record.uid, epoch=epoch))
