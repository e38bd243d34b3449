"""Turns a backup into a cluster that shares no node with the one it came from. Pure.

The steps run before the manager first leads, so it never learns an old node's address.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.git_deploys import is_removed
from manager.backup.cluster_restore import anonymous_volumes
from manager.backup.images.status import images_of
from manager.backup.recreation.node_copies import global_users
from manager.backup.recreation.old_nodes import old_id, old_name
from manager.backup.recreation.progress import noting, progress_in
from manager.backup.volumes.coverage import AppVolume, all_volumes, is_anonymous_excluded
from manager.ingress.traefik_service import proxy_service
from manager.orchestration.scheduler.volume_claims import claim_of, shared_plugins
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.keyed_changes import delete, insert, put
from manager.state.view import View, adopted_volumes, is_stopped
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.lifecycle import OneOff, ServiceStop, is_one_off, is_temporary
from shoal.model.apps.placement import AppPlacement, PathRule
from shoal.model.apps.versions import app_of
from shoal.model.backups.image_backups import ImageRestoreFailure
from shoal.model.backups.recreation import RECREATED, NodeCopy, Recreation, RecreationProgress
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.backups.volume_backups import AppRestore, VolumeBackupRecord
from shoal.model.changes import Change, Delete, Update
from shoal.model.cluster_backups import BackupSchedule, ConstraintWaivers
from shoal.model.defaults import is_global, is_job, job_schedule
from shoal.model.git.reviews import ReviewApp
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs
from shoal.model.ids import NodeID
from shoal.model.ingress.dns_records import DnsAddresses
from shoal.model.ingress.floating_ip import without_floating_labels
from shoal.model.mesh import MeshMember, MeshSettings
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.nodes.reboots import RollingReboot
from shoal.model.objects import JobStatus, KeyedObject, Service, TaskStatus
from shoal.model.problems.alerts import Alert, AlertTimers
from shoal.model.replication.history import ChosenCopy
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume
from shoal.model.replication.requests import VolumeRequest
from shoal.model.shoal_labels import AT_UPDATES
from shoal.model.states import TaskState
from shoal.model.volumes.local_volumes import local_volumes, volumes_of_slot, volumes_of_task
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    OutdatedCopy,
    VolumeClaim,
)

SeparationStep = Callable[[View], Iterable[Change]]

_OF_THE_OLD_CLUSTER: tuple[type[KeyedObject], ...] = (
    *(MeshSettings, MeshMember, NodeAddresses, ConstraintWaivers, Alert, OneOff),
    *(OutdatedCopy, DiscardedCopy, ReplicatedVolume, VolumeRequest, VolumeHold),
    *(AppRestore, ImageRestoreFailure, PendingTakeOver, Recreation, RollingReboot),
    *(DnsAddresses, AlertTimers, RecreationProgress, ChosenCopy),
)
_ORPHANED = "its node belongs to the cluster from whose backup this one was created"


def steps(backup: View, record: Recreation) -> tuple[SeparationStep, ...]:
    """Return the steps that leave no node, in order. `record` comes from `record_of`."""
    now = record.created_at
    return (
        lambda view: _claim_unclaimed(view, now),
        _release_excluded,
        _forget_unawaited,
        _detach_data,
        lambda view: anonymous_volumes.claim_missing(view, {}, now),
        _end_runs,
        lambda view: _orphan_tasks(view, now),
        lambda view: map(Delete, view.nodes()),
        lambda view: (Delete(r) for kind in _OF_THE_OLD_CLUSTER for r in view.all_keyed(kind)),
        _end_backups,
        _forget_review_branches,
        lambda view: _note_copies(backup, view),
        lambda view: _hold_services(view, _completed(backup, view, record)),
    )


def record_of(mark: str, taken_at: datetime, at: datetime | None, now: datetime) -> Recreation:
    return Recreation(
        id=Recreation.id_for(RECREATED),
        created_at=now,
        updated_at=now,
        mark=mark,
        backup_taken_at=taken_at,
        at=at,
    )


def _claim_unclaimed(view: View, now: datetime) -> Iterator[Change]:
    """Cover the tasks that were about to start: their volumes may have later backups."""
    claimed, is_shared = {c.volume for c in view.all_keyed(VolumeClaim)}, shared_plugins(view)
    claims = (
        claim_of(service, task, volume, node, now)
        for service in view.services()
        if not is_temporary(service.spec.labels)
        for task in view.tasks_of_service(service.id)
        if task.slot and task.wanted and task.status.state < TaskState.STARTING
        if task.node_id is not None and (node := view.node(task.node_id)) is not None
        for volume in volumes_of_task(task, service.spec, is_shared)
        if volume not in claimed
    )
    return map(insert, {claim.id: claim for claim in claims}.values())


def _excluded(view: View) -> dict[str, str]:
    """Return the names in backups of the volumes that every app excludes from them."""
    volumes = all_volumes(view)
    kept = {volume.volume for volume in volumes if not volume.is_excluded}
    return {volume.volume: volume.name for volume in volumes if volume.volume not in kept}


def _release_excluded(view: View) -> Iterator[Change]:
    """A volume that backups exclude counts as a cache, which is not worth an outage."""
    excluded = _excluded(view)
    return (Delete(c) for c in view.all_keyed(VolumeClaim) if c.volume in excluded)


def _forget_unawaited(view: View) -> Iterator[Change]:
    """These anonymous volumes would become outdated copies on a node that never returns."""
    for service in view.services():
        if (record := view.keyed(AnonymousVolumes, service.id)) is None:
            continue
        names = {
            path: name
            for path, name in record.names.items()
            if adopted_volumes(view, service) and not is_anonymous_excluded(service.spec, path)
        }
        yield Update(replace(record, names=names)) if names else Delete(record)


def _detach_data(view: View) -> Iterator[Change]:
    places: list[VolumeClaim | AnonymousVolumes] = [
        *view.all_keyed(VolumeClaim),
        *view.all_keyed(AnonymousVolumes),
    ]
    for place in places:
        node, hostname = old_id(place.node_id), old_name(place.node_id, place.hostname)
        yield Update(replace(place, node_id=node, hostname=hostname))
    for app in view.all_keyed(AppPlacement):
        paths = {name: tuple(map(_detached, rules)) for name, rules in app.paths.items()}
        yield Update(replace(app, paths=paths))


def _detached(rule: PathRule) -> PathRule:
    nodes: dict[NodeID, str] = {
        old_id(node): old_name(node, name) for node, name in rule.nodes.items()
    }
    return replace(rule, nodes=nodes, lacking=())


def _end_runs(view: View) -> Iterator[Change]:
    """Drop one-off tasks, and the runs of scheduled jobs, lest they go on on new nodes."""
    for service in view.services():
        tasks = view.tasks_of_service(service.id)
        if is_one_off(service.spec.labels):
            yield from map(Delete, tasks)
            yield Delete(service)
        elif (schedule := job_schedule(service.spec)) and (
            schedule != AT_UPDATES
            or service.spec.mode.global_job is not None
            or any(
                task.wanted and task.status.state is not TaskState.COMPLETE for task in tasks
            )
        ):
            yield from map(Delete, tasks)
            status = replace(service.job_status or JobStatus(), last_execution=None)
            yield Update(replace(service, job_status=status, update_status=None))


def _orphan_tasks(view: View, now: datetime) -> Iterator[Change]:
    """Treat tasks as the removal of a node does, so that their slots keep their numbers."""
    status = TaskStatus(state=TaskState.ORPHANED, timestamp=now, message=_ORPHANED)
    for task in view.tasks():
        if task.attached is not None:
            yield Delete(task)
        elif task.node_id is not None and not task.ended:
            yield Update(replace(task, status=status, updated_at=now))


def _end_backups(view: View) -> Iterator[Change]:
    for record in view.all_keyed(VolumeBackupRecord):
        if record.started_at is not None or record.order is not None:
            yield Update(replace(record, started_at=None, order=None))


def _of_nodes(backup: View) -> list[AppVolume]:
    excluded = _excluded(backup)
    return [v for v in all_volumes(backup) if not v.can_move and v.volume not in excluded]


def _note_copies(backup: View, view: View) -> Iterator[Change]:
    """List the volumes of global services. One with a claim is restored for that."""
    claimed = {(claim.volume, claim.node_id) for claim in backup.all_keyed(VolumeClaim)}
    copies = tuple(
        NodeCopy(app=volume.app, volume=volume.volume, hostname=volume.hostname)
        for volume in _of_nodes(backup)
        if global_users(view, volume.volume) and (volume.volume, volume.node_id) not in claimed
    )
    has_backups = bool(view.all_keyed(BackupSchedule))
    unsaved = [copy.description for copy in copies if not has_backups] + [
        f"{volume} of service {spec.name}"
        for spec in (s.spec for s in view.services() if s != proxy_service(view))
        if is_global(spec) and not app_of(spec.labels)
        for volume in local_volumes(spec)
    ]
    progress = replace(progress_in(view), unsaved=tuple(sorted(unsaved)))
    return noting(view, replace(progress, copies=copies if has_backups else ()))


def _completed(backup: View, view: View, record: Recreation) -> Recreation:
    """Add what only the backup knows, and choose the services to stop."""
    excluded = _excluded(backup)
    running = [service for service in view.services() if not is_stopped(view, service)]
    of_nodes = _of_nodes(backup)
    per_node = {n for v in of_nodes if not global_users(view, v.volume) for n in v.services}
    per_node |= {service.spec.name for service in running if _must_be_built(view, service)}
    return replace(
        record,
        homes=tuple(sorted({volume.hostname for volume in all_volumes(backup)})),
        labels={
            node.name: labels
            for node in backup.nodes()
            if (labels := without_floating_labels(node.spec.labels))
        },
        held={
            service.id: service.spec_version
            for service in running
            if service.spec.name not in per_node and _is_held(view, service)
        },
        without_data=tuple(s.id for s in running if s.spec.name in per_node),
        replicated=tuple(
            volume.name
            for volume in backup.all_keyed(ReplicatedVolume)
            if volume.name not in excluded
        ),
        excluded=tuple(sorted(excluded.values())),
    )


def _must_be_built(view: View, service: Service) -> bool:
    """Whether it is of a review app whose images no backup has, and no git source builds."""
    review = view.keyed(ReviewApp, app_of(service.spec.labels))
    if review is None or review.expires is None:
        return False
    specs = (service.spec for service in view.services_of_app(review.own_name))
    return any(image.is_from_deploy for spec in specs for image in images_of(spec))


def _forget_review_branches(view: View) -> Iterator[Change]:
    """Make git sources build their review apps again after the take-over."""
    for branch in view.all_keyed(GitBranch):
        if branch.is_review and not is_removed(view, branch):
            yield Delete(branch)
            yield from delete(view, GitLog, branch.app)
            yield from delete(view, GitRiskIDs, branch.app)


def _is_held(view: View, service: Service) -> bool:
    """Whether it would start before its images and databases, and all on the first host.

    A service with volumes waits for them anyway, but not for its dependencies. The ingress
    needs neither.
    """
    spec = service.spec
    has_dependencies = stored_dependencies(view, app_of(spec.labels)).get(spec.name)
    if (_awaits_volume(view, service) and not has_dependencies) or job_schedule(spec):
        return False
    if is_job(spec) and not is_global(spec):
        return any(
            task.wanted and task.status.state is not TaskState.COMPLETE
            for task in view.tasks_of_service(service.id)
        )
    return bool(app_of(spec.labels)) or not is_global(spec)


def _awaits_volume(view: View, service: Service) -> bool:
    """A claim stays when its service no longer mounts the volume, or is no longer pinned."""
    adopted, is_shared = adopted_volumes(view, service), shared_plugins(view)
    return any(
        claim.volume in volumes_of_slot(service, claim.slot, is_shared)
        or (adopted is not None and claim.volume in adopted.names.values())
        for claim in view.all_keyed(VolumeClaim, service.spec.name)
    )


def _hold_services(view: View, record: Recreation) -> Iterator[Change]:
    now = record.created_at
    for service in view.services():
        if service.id in record.held or service.id in record.without_data:
            key = ServiceStop.id_for(service.id)
            yield put(
                view, ServiceStop(id=key, updated_at=now, spec_version=service.spec_version)
            )
    yield insert(record)
    yield insert(
        PendingTakeOver(
            id=PendingTakeOver.id_for(PENDING),
            created_at=now,
            updated_at=now,
            backup_taken_at=record.backup_taken_at,
        )
    )
