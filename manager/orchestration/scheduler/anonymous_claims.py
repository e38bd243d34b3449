"""Claims of anonymous volumes, with which they pin their service as named ones do. Pure.

A volume gets a claim when its node reports a write, or when a cluster restore does not find it.
A later report never takes the claim away: after a move or a restore, the node cannot always
tell the data from an image's files.
"""

import posixpath
from collections.abc import Iterator, Set
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.scheduler.volume_claims import awaited_volumes, is_abandoned
from manager.state.keyed_changes import insert
from manager.state.view import View, adopted_volumes
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete, Update
from shoal.model.ids import NodeID
from shoal.model.objects import Service
from shoal.model.shoal_labels import unpinned_paths
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_mounts
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim, claim_name
from shoal.model.volumes.written_volumes import (
    AppImageVolumes,
    NodeWrittenVolumes,
    is_temporary_path,
)


def is_unpinned(spec: ServiceSpec, path: str) -> bool:
    """Whether the service's label frees the anonymous volume at a path."""
    return posixpath.normpath(path) in unpinned_paths(spec.labels)


def pins_once_written(view: View, spec: ServiceSpec, path: str) -> bool:
    """Whether a write to the kept anonymous volume at a path pins the service."""
    return view.keyed(AppImageVolumes, app_of(spec.labels)) is not None and not (
        is_temporary_path(path) or is_unpinned(spec, path) or is_temporary(spec.labels)
    )


def pinning_paths(
    view: View, service: Service | None, spec: ServiceSpec | None = None
) -> dict[str, str]:
    """Return the anonymous volumes that pin a service, by path; or will, with a new `spec`."""
    if service is None or (record := adopted_volumes(view, service)) is None:
        return {}
    spec, claimed = spec or service.spec, awaited_volumes(view, service, record)
    named = {posixpath.normpath(mount.target) for mount in volume_mounts(spec) if mount.source}
    return {
        path: name
        for path, name in sorted(record.names.items())
        if name in claimed and path not in named and not is_unpinned(spec, path)
    }


def new_claim(
    service: Service, volume: str, node: NodeID, hostname: str, now: datetime
) -> VolumeClaim:
    return VolumeClaim(
        id=VolumeClaim.id_for(claim_name(service.spec.name, 1, volume)),
        updated_at=now,
        service=service.spec.name,
        slot=1,
        volume=volume,
        node_id=node,
        hostname=hostname,
        task_created_at=now,
    )


def claim_changes(
    view: View, service: Service, record: AnonymousVolumes, in_use: Set[str], now: datetime
) -> Iterator[Change]:
    """Claim the written volumes, and release those that need not pin the service.

    `in_use` are the volumes that a task is known to use on the record's node.
    """
    spec, node, hostname = service.spec, record.node_id, record.hostname
    claims = awaited_volumes(view, service, record)
    report = view.keyed(NodeWrittenVolumes, node)
    for path, name in record.names.items():
        pins = pins_once_written(view, spec, path)
        if (claim := claims.get(name)) is None:
            is_written = report is not None and name in report.names
            if pins and is_written and not is_abandoned(view, spec, node, hostname):
                yield insert(new_claim(service, name, node, hostname, now))
        elif is_unpinned(spec, path) or (name in in_use and not pins):
            yield Delete(claim)
        elif name in in_use and claim.node_id != node:
            yield Update(replace(claim, node_id=node, hostname=hostname))
