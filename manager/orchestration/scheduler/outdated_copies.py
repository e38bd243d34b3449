"""Tracks the copies of volumes that services have moved away from. Pure.

The scheduler keeps tasks off such a copy. The agent also marks it on its disk, where the mark
survives a restore of the store from an older backup.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.scheduler.volume_nodes import node_of_copy
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.changes import Change, Decision, Delete, Group, Update
from shoal.model.defaults import is_global
from shoal.model.ids import IdSource, NodeID
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.volumes.local_volumes import is_named_by_node, local_volumes
from shoal.model.volumes.locations import (
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
    claim_name,
    copy_name,
)

_Copy = tuple[NodeID, str]
"""A node and the name of a volume."""


def outdated_copies(view: View) -> dict[_Copy, OutdatedCopy]:
    """Return the outdated copies, which no task may use."""
    records = [copy for copy in view.all_keyed(OutdatedCopy) if copy.moved_to]
    in_use = _in_use(view) if records else set()
    unused = (copy for copy in records if not _is_used(view, copy, in_use))
    return {(_node_id(view, copy), copy.volume): copy for copy in unused}


def left_behind(claim: VolumeClaim, moved_to: str, now: datetime) -> list[OutdatedCopy]:
    """Return records that mark a volume's old copy as outdated after a move.

    There are none for a per-node volume name, or if the same host rejoined with its disk.
    """
    if is_named_by_node(claim.volume) or moved_to == claim.hostname:
        return []
    copy = OutdatedCopy(
        id=OutdatedCopy.id_for(copy_name(claim.node_id, claim.volume)),
        created_at=now,
        volume=claim.volume,
        node_id=claim.node_id,
        hostname=claim.hostname,
        service=claim.service,
        slot=claim.slot,
        moved_to=moved_to,
    )
    return [copy]


def recording(view: View, copies: Iterable[OutdatedCopy]) -> Iterator[Change]:
    """Yield store changes that record outdated copies, one per node and volume."""
    by_id = {copy.id: copy for copy in sorted(copies, key=lambda copy: -copy.slot)}
    for copy in by_id.values():
        before = view.keyed(OutdatedCopy, copy_name(copy.node_id, copy.volume))
        if before is None or (copy.moved_to and not before.moved_to):
            yield put(view, copy)


def records_of(view: View, node: NodeID, volumes: Iterable[str]) -> list[OutdatedCopy]:
    """Return the outdated copy records for `volumes` on a node."""
    names = set(volumes)
    return [
        copy
        for copy in view.all_keyed(OutdatedCopy)
        if copy.volume in names and _node_id(view, copy) == node
    ]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Record where each outdated copy's service moved; delete obsolete records."""
    del key, now, ids
    records = view.all_keyed(OutdatedCopy)
    in_use = _in_use(view) if records else set()
    changes: list[Change] = []
    for copy in records:
        claim = view.keyed(VolumeClaim, claim_name(copy.service, copy.slot, copy.volume))
        if _is_used(view, copy, in_use) or _is_gone(view, copy):
            changes.append(Delete(copy))
        elif not copy.moved_to and claim is not None:
            changes.append(Update(replace(copy, moved_to=claim.hostname)))
    return Decision(
        groups=tuple(Group((change,), "track an outdated copy") for change in changes)
    )


def _is_gone(view: View, copy: OutdatedCopy) -> bool:
    node = node_of_copy(view, copy.node_id, copy.hostname)
    if view.service_named(copy.service) is None and (node is None or not copy.moved_to):
        return True
    known = view.keyed(NodeVolumes, node.id) if node is not None else None
    return known is not None and known.report.lacks(copy.volume)


def _is_used(view: View, copy: OutdatedCopy, in_use: set[_Copy]) -> bool:
    return any((node, copy.volume) in in_use for node in (copy.node_id, _node_id(view, copy)))


def _in_use(view: View) -> set[_Copy]:
    """Return the (node, volume) pairs that some service still uses."""
    found = {
        (claim.node_id, claim.volume)
        for claim in view.all_keyed(VolumeClaim)
        if view.service_named(claim.service) is not None
    }
    for volume in view.all_keyed(ReplicatedVolume):
        found.update((node, volume.name) for node in volume.record.copies)
    for service in view.services():
        if is_global(service.spec):
            volumes = local_volumes(service.spec)
            tasks = view.tasks_of_service(service.id) if volumes else ()
            found.update((t.node_id, name) for t in tasks if t.node_id for name in volumes)
    return found


def _node_id(view: View, copy: OutdatedCopy) -> NodeID:
    node = node_of_copy(view, copy.node_id, copy.hostname)
    return node.id if node is not None else copy.node_id
