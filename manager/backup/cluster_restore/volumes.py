"""Locates the services' volumes after a restore, and finds outdated copies. Pure."""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.backup.cluster_restore.node_records import States
from manager.orchestration.scheduler.outdated_copies import (
    left_behind,
    outdated_copies,
    recording,
)
from manager.orchestration.scheduler.volume_nodes import lost_disk
from manager.state.view import View
from shoal.model.changes import Change, Update
from shoal.model.ids import NodeID
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.volumes.local_volumes import is_named_by_node
from shoal.model.volumes.locations import NodeVolumes, OutdatedCopy, VolumeClaim, copy_name


def follow_moves(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Update the claims of volumes that have moved to another node since the backup.

    The old node may have been down since the move, and so never marked its copy outdated.
    """
    copies: list[OutdatedCopy] = []
    outdated = outdated_copies(view)
    for claim in _plain_claims(view):
        claimants = [
            node
            for node, state in states.items()
            if claim.volume in state.volumes
            and any(
                (claimed.service, claimed.slot, claimed.name)
                == (claim.service, claim.slot, claim.volume)
                for claimed in state.assignments.volumes.claimed
            )
        ]
        node = max(claimants, key=lambda each: states[each].stamp, default=claim.node_id)
        # A node that was down during a move before the backup still has its old assignments.
        is_known_old = (node, claim.volume) in outdated and claim.node_id not in claimants
        if node != claim.node_id and not is_known_old:
            hostname = states[node].report.description.hostname
            yield Update(replace(claim, node_id=node, hostname=hostname))
            copies += left_behind(claim, hostname, now)
    yield from recording(view, copies)


def record_marks(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Record the copies that nodes have marked outdated since the backup."""
    copies = (
        OutdatedCopy(
            id=OutdatedCopy.id_for(copy_name(node, mark.name)),
            created_at=now,
            volume=mark.name,
            node_id=node,
            hostname=state.report.description.hostname,
            service=mark.service,
            moved_to=mark.moved_to,
        )
        for node, state in states.items()
        for mark in state.outdated_volumes
    )
    yield from recording(view, copies)


def correct_claims(view: View, me: NodeID, states: States) -> Iterator[Change]:
    """Point claims at the nodes that have their data.

    The data may have moved, and a node ID may be reused without its disk.
    """
    claims, outdated = _plain_claims(view), outdated_copies(view)
    taken = {(claim.volume, claim.node_id) for claim in claims}
    for claim in claims:
        hosts = {
            node: state.report.description.hostname
            for node, state in states.items()
            if claim.volume in state.volumes and (claim.volume, node) not in taken
            if (node, claim.volume) not in outdated
        }
        claimed = states.get(claim.node_id)
        is_bare = claim.node_id == me and not states[me].assignments.tasks
        if claimed is not None and claim.volume in claimed.volumes:
            continue
        if claimed is None or is_bare:  # its disk is unknown: other nodes may have a stale copy
            hosts = {node: name for node, name in hosts.items() if name == claim.hostname}
        if len(hosts) == 1:
            node, hostname = hosts.popitem()
            yield Update(replace(claim, node_id=node, hostname=hostname))
        elif is_bare or (claimed is not None and not is_named_by_node(claim.volume)):
            yield Update(replace(claim, node_id=lost_disk(claim.node_id)))


def correct_volume_reports(view: View, states: States) -> Iterator[Change]:
    """Remove deleted volumes from the nodes' stored reports, and add kept anonymous ones."""
    for node, state in states.items():
        if (known := view.keyed(NodeVolumes, node)) is not None:
            adopted = (c.name for c in state.assignments.volumes.claimed if c.adopted_at)
            names = dict.fromkeys((*known.report.local, *adopted))
            kept = [name for name in names if name in state.volumes]
            local = (*kept, *(mark.name for mark in state.outdated_volumes))
            yield Update(replace(known, report=replace(known.report, local=local)))


def _plain_claims(view: View) -> list[VolumeClaim]:
    """Return the claims of plain volumes; those of a replicated volume follow its record."""
    claims = view.all_keyed(VolumeClaim)
    return [claim for claim in claims if view.keyed(ReplicatedVolume, claim.volume) is None]
