"""Decides the steps of a recreated cluster after its hosts have joined. Pure.

Each can be repeated: it touches only what still waits since the cluster's creation.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.backup.recreation.node_copies import (
    copies_of,
    global_users,
    lacking_volumes,
    plan_copies,
)
from manager.backup.recreation.old_nodes import former_name, is_old
from manager.backup.recreation.progress import noting, progress_in
from manager.backup.volume_restore.cautions import about_doubts
from manager.backup.volume_restore.restore_plan import Restoration, plan_restore
from manager.backup.volumes.catalog import Saved, up_to
from manager.backup.volumes.coverage import AppVolume, all_volumes, volumes_of_app
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from shoal.common.backup.restic import Snapshot
from shoal.model.api.volume_backups import RestoreRequest, app_command
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.versions import app_of
from shoal.model.backups.recreation import RECREATED, Recreation
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.formats.wording import utc_text
from shoal.model.ids import NodeID
from shoal.model.objects import Service


def record_in(view: View) -> Recreation:
    if (record := view.keyed(Recreation, RECREATED)) is None:
        raise NotFound("this cluster was not created from a backup")
    return record


def giving_labels(view: View, record: Recreation, now: datetime) -> Iterator[Change]:
    """Give each node the labels of the old one with its name, once."""
    heirs = [node for node in view.nodes() if node.hostname in record.labels]
    for node in heirs:
        labels = {**record.labels[node.hostname], **node.spec.labels}
        yield Update(replace(node, spec=replace(node.spec, labels=labels), updated_at=now))
    given = {node.hostname for node in heirs}
    left = {name: labels for name, labels in record.labels.items() if name not in given}
    yield Update(replace(record, labels=left, updated_at=now))


def startable(view: View, record: Recreation, except_apps: Sequence[str]) -> list[Service]:
    """Return the held services, except those of these apps and global ones that lack data."""
    lacking = {*lacking_volumes(view), *(v.volume for v in awaited_volumes(view))}
    waiting = {service.id for volume in lacking for service in global_users(view, volume)}
    return [
        service
        for service in view.services()
        if service.id in record.held and service.id not in waiting
        if (app_of(service.spec.labels) or service.spec.name) not in except_apps
    ]


def starting(
    view: View, record: Recreation, services: Sequence[Service], now: datetime
) -> Iterator[Change]:
    """Start these held services. One that a user has changed since is left as it is."""
    held = {s.id: record.held[s.id] for s in view.services() if s.id in record.held}
    for service in services:
        stop, version = view.keyed(ServiceStop, service.id), held.pop(service.id)
        if stop and (stop.spec_version, stop.updated_at) == (version, record.created_at):
            yield Delete(stop)
            yield Update(replace(service, update_status=None, updated_at=now))
    if held != record.held:
        yield Update(replace(record, held=held, updated_at=now))
    yield from noting(view, replace(progress_in(view), copies=tuple(copies_of(view))))


def awaited_volumes(view: View) -> list[AppVolume]:
    """Return the volumes on old nodes. One that apps share is listed for a single one."""

    def has_backup(volume: AppVolume) -> bool:
        record = view.keyed(VolumeBackupRecord, volume.key)
        return record is not None and record.last is not None

    lost = [v for v in all_volumes(view) if is_old(v.node_id) and not v.is_excluded]
    by_place = {(v.volume, v.node_id): v for v in sorted(lost, key=has_backup)}
    return sorted(by_place.values(), key=lambda volume: volume.key)


def later_apps(
    view: View, record: Recreation, definitions: Sequence[Snapshot]
) -> tuple[str, ...]:
    """Return the apps that the cluster lacks, because they were deployed after its backup."""
    return tuple(
        app
        for app in _defined_later(view, record, definitions)
        if not view.services_of_app(app)
    )


def changed_apps(
    view: View, record: Recreation, definitions: Sequence[Snapshot]
) -> tuple[str, ...]:
    """Return the apps whose volumes may have the data of a later release than they have."""
    return tuple(
        app for app in _defined_later(view, record, definitions) if view.services_of_app(app)
    )


def _defined_later(
    view: View, record: Recreation, definitions: Sequence[Snapshot]
) -> list[str]:
    start, end = record.backup_taken_at, min(record.at or record.created_at, record.created_at)
    apps = {s.tags.get("app", "") for s in definitions if start < s.time <= end}
    return sorted(apps - {"", *progress_in(view).replaced})


def plan_lost_data(
    view: View, record: Recreation, app: str, saved: Sequence[Saved]
) -> Restoration:
    """Plan the restore of as many of an app's awaited volumes as the new nodes can take."""
    own = own_snapshots(view, saved)
    awaited = [volume for volume in awaited_volumes(view) if volume.app == app]
    homes = {volume.node_id for volume in volumes_of_app(view, app)}
    is_together = len(homes) == 1 and bool(awaited)
    node = _successor(view, record, former_name(awaited[0].hostname)) if is_together else ""
    chosen: list[Saved] = []
    planned, left_out = Restoration((), ()), []
    for volume in awaited:
        try:
            more = [*chosen, _snapshot_of(view, volume, record.at, own)]
            planned, chosen = _plan(view, app, more, node), more
        except (FailedPrecondition, NotFound) as error:
            left_out.append(str(error))
    copies, refusals = plan_copies(view, record, app, own, planned.volumes)
    volumes = (*planned.volumes, *copies)
    doubts = about_doubts(app, RestoreRequest(), volumes, own)
    return Restoration(volumes, (*left_out, *refusals), tuple(doubts))


def own_snapshots(view: View, saved: Sequence[Saved]) -> list[Saved]:
    cluster = view.cluster()
    return [s for s in saved if cluster and s.cluster == cluster.id and not s.is_replaced_data]


def _snapshot_of(
    view: View, volume: AppVolume, at: datetime | None, saved: Sequence[Saved]
) -> Saved:
    """Return the newest one. Refuse if that could replace data that a reused host has."""
    name, claimed = volume.name, _claimed_nodes(view, volume.volume)
    for node in view.nodes():
        if node.id not in claimed and volume.volume in report_of(view, node.id).local:
            restore = app_command("restore", volume.app, ("--lost",))
            raise FailedPrecondition(
                f"volume {name} is not restored, because {node.hostname} already has one with"
                f" that name, which may be newer. To use it: `shoal volume use {volume.volume}"
                f" --node {node.hostname}`. To use the backup: `{restore}`"
            )
    # A volume that a global service mounts too is saved under its node's name.
    copies = volume.copy, f"@{former_name(volume.hostname)}"
    found = [
        replace(s, copy=copies[0]) for s in saved if s.repository == name and s.copy in copies
    ]
    if not found:
        raise NotFound(f"the place has no backup of this cluster's volume {name}")
    usable = {entry.snapshot for entry in up_to(saved, at)}
    if not (earlier := [s for s in found if s.snapshot in usable]):
        first = utc_text(min(s.taken_at for s in found))
        raise NotFound(
            f"volume {name} has no backup that old; its first is of {first}: give a later --at"
        )
    return max(earlier, key=lambda each: each.taken_at)


def _claimed_nodes(view: View, volume: str) -> set[NodeID]:
    return {other.node_id for other in all_volumes(view) if other.volume == volume}


def _plan(view: View, app: str, saved: Sequence[Saved], node: str) -> Restoration:
    try:
        planned = plan_restore(view, app, RestoreRequest(lost=True, node=node), saved)
    except FailedPrecondition:
        if not node:
            raise
        return _plan(view, app, saved, "")
    return Restoration(
        tuple(v for v in planned.volumes if v.lost_node and is_old(v.lost_node)), ()
    )


def _successor(view: View, record: Recreation, old: str) -> str:
    """Return the node for an old node's volumes, so that they stay as spread as they were."""
    nodes = {node.name: node.id for node in view.nodes() if node.is_connected}
    if old in nodes or not nodes:
        return nodes.get(old, "")
    free_first = sorted(nodes, key=lambda name: (name in record.homes, name))
    gone = sorted({*record.homes, old} - nodes.keys())
    return nodes[free_first[gone.index(old) % len(nodes)]]
