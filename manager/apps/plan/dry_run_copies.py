"""Simulates the agents of replicated volumes in a dry run: each step succeeds at once. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.orchestration.replication.nodes import is_down, is_up
from manager.state.view import View
from shoal.model.changes import Change, Update
from shoal.model.ids import NodeID
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import Ask, CopyReport, CopyRequest, NodeReplication


def copy_reports(view: View) -> Iterator[Change]:
    """Yield the reports with which agents would answer the records."""
    records = [volume.record for volume in view.all_keyed(ReplicatedVolume)]
    for stored in view.all_keyed(NodeReplication) if records else ():
        node = NodeID(stored.id.partition("/")[2])
        if (report := stored.report) is None or not is_up(view, node):
            continue
        copies, free = {copy.record.uid: copy for copy in report.copies}, report.free_bytes
        for record in (record for record in records if node in record.copies):
            if record.uid not in copies:
                copies[record.uid], free = CopyReport(record=record), free - record.size
            old = copies[record.uid]
            copies[record.uid] = replace(
                old,
                record=record,
                is_complete=old.is_complete or old.record != record or not record.is_usable,
                request=_request(view, record) if node == record.primary else None,
            )
        changed = replace(report, copies=tuple(copies.values()), free_bytes=max(free, 0))
        if changed != report:
            yield Update(replace(stored, report=changed))


def _request(view: View, record: VolumeRecord) -> CopyRequest | None:
    node, epoch = record.secondary, record.epoch
    if record.phase is Phase.CONVERTING:
        return CopyRequest(ask=Ask.CONVERTED, epoch=epoch)
    if node is not None and node in record.current and is_down(view, node):
        return CopyRequest(ask=Ask.DROP, epoch=epoch, node=node)
    if record.successor is not None:
        return CopyRequest(ask=Ask.HAND_OVER, epoch=epoch)
    if node is not None and node not in record.current and is_up(view, node):
        return CopyRequest(ask=Ask.JOIN, epoch=epoch, node=node)
    return None
