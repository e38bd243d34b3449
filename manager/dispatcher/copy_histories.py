"""Remembers how far each copy of a replicated volume has come (rule 9). Pure."""

from collections.abc import Sequence

from shoal.model.replication.history import CopyHistory, Generation, KnownHistory, NodeHistories
from shoal.model.replication.records import Phase
from shoal.model.replication.reports import CopyReport, ReplicationReport


def updated_histories(
    known: NodeHistories, report: ReplicationReport, histories: Sequence[CopyHistory]
) -> NodeHistories:
    """Return what is known after a report."""
    reported = {history.uid: history for history in histories}
    copies = (
        _updated(known.copy_of(uid), copy, reported.get(uid, CopyHistory(uid=uid)))
        for copy in report.copies
        for uid in (copy.record.uid,)
    )
    return NodeHistories(id=known.id, copies=tuple(copies))


def _updated(known: KnownHistory | None, copy: CopyReport, said: CopyHistory) -> KnownHistory:
    newest = known.newest if known is not None else Generation()
    is_older = known is not None and known.is_older and not copy.is_complete
    if said.generation is not None:
        if (
            copy.record.phase is not Phase.CREATING
        ):  # before any write, there is nothing to miss
            newest = max(newest, said.generation, said.missed or said.generation)
        is_older = said.generation < newest
    return KnownHistory(
        uid=said.uid,
        name=copy.record.name,
        epoch=copy.record.epoch,
        newest=newest,
        is_older=is_older,
        prefers_other=said.prefers_other,
    )
