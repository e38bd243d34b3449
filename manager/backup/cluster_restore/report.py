"""Reports what a restore has kept and what it will change. Pure."""

from collections.abc import Iterable, Iterator, Mapping

from manager.backup.cluster_restore import anonymous_volumes
from manager.backup.cluster_restore.node_records import States
from manager.backup.images.status import needed_images, owners_of, stored_digests, without_copy
from manager.orchestration.scheduler.volume_nodes import lost_disk
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state import pauses
from manager.state.view import View, has_mesh, is_returning
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import app_of
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.cluster_backups import ConstraintWaivers
from shoal.model.formats.image_reference import digest_in
from shoal.model.ids import NodeID
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.states import TaskState
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim


def kept_tasks(view: View, states: States) -> int:
    return sum(
        task.wanted and task.status.state is TaskState.RUNNING and task.node_id in states
        for task in view.tasks()
    )


def notes(
    backup: View, view: View, me: NodeID, states: States, failures: Mapping[NodeID, str]
) -> Iterator[str]:
    """Yield notes for the operator; `view` is the restored store."""
    others = [node for node in backup.nodes() if node.id != me and not node.left]
    for node in others:
        if node.id in failures:
            yield f"{node.name} {failures[node.id]}: none of its tasks is adopted"
    found = [task for state in states.values() for task in state.assignments.tasks.values()]
    returning = {node.id: node.name for node in view.nodes() if is_returning(node)}
    lists: dict[str, Iterable[str]] = {
        "managers that discard their store and join this one": returning.values(),
        "former managers, workers now (`shoal node promote` or `shoal node rm`, which loses"
        " their volumes)": (
            node.name for node in others if node.manager and node.id not in returning
        ),
        "may not know this host's key; run `shoal node repair USER@HOST` if they still run": (
            node.name for node in others if node.id in failures and has_mesh(view)
        ),
        "joined since the backup, and have no labels": (
            node.name for node in view.nodes() if backup.node(node.id) is None and node.id != me
        ),
        "still running, but cannot restart there until the node has the role or label": (
            f"{task.service_spec.name} on {node.name} ({' '.join(waived)})"
            for node in view.nodes()
            if (stored := view.keyed(ConstraintWaivers, node.id)) is not None
            for task in view.tasks_of_node(node.id)
            if (waived := stored.by_task.get(task.id)) and node.id in states
        ),
        "changed since the backup; reverted according to their update settings": (
            service.spec.name
            for service in view.services()
            for task in view.tasks_of_service(service.id)
            if task.wanted and not task.ended and OutdatedTasks(view, service).includes(task)
        ),
        **pauses.notes(view),
        "not in the backup; their containers are removed, their volumes stay": (
            task.service_name for task in found if view.service(task.service_id) is None
        ),
        **_about_images(view, states),
        **_about_lost_volumes(view, states),
        "lack an anonymous volume; they wait for its node or `shoal app restore --lost`": (
            anonymous_volumes.not_found(view, states, are_awaited=True)
        ),
        "lack anonymous volumes that backups exclude, and may start with empty ones": (
            anonymous_volumes.not_found(view, states, are_awaited=False)
        ),
        "replicated volumes that wait for a node, or for `shoal volume promote`": (
            _lacking_a_copy(view, states)
        ),
    }
    for sentence, names in lists.items():
        if listed := ", ".join(sorted(set(names) - {""})):
            yield f"{sentence}: {listed}"
    cluster = view.cluster()
    if cluster is not None and cluster.spec.encryption_config.auto_lock_managers:
        yield (
            "autolock is on, with the unlock key from the time of the backup: see"
            " `docker swarm unlock-key`"
        )


def _about_images(view: View, states: States) -> dict[str, Iterable[str]]:
    """Name the apps with images that no registry has, unless a node is running them."""
    running = {
        digest_in(name)
        for task in view.tasks()
        if task.node_id in states and task.status.state is TaskState.RUNNING
        for name in image_names(task.service_spec)
    }
    images = [image for image in needed_images(view) if image.digest not in running]
    return {
        "images that are fetched from the backups if no node has them, for": (
            owners_of(images, stored_digests(view))
        ),
        "no backup has their images; if no node has them either, run `shoal deploy` for": (
            image.owner for image in without_copy(view, images)
        ),
    }


def _about_lost_volumes(view: View, states: States) -> dict[str, Iterable[str]]:
    records = view.all_keyed(VolumeBackupRecord)
    saved = {(r.app, r.origin.volume) for r in records if r.origin is not None}
    lost = set(_on_lost_disks(view, states))
    return {
        "volumes missing from their node; their services wait for `shoal app restore --lost`": (
            f"{volume} (app {app})" for app, volume in lost & saved
        ),
        "volumes missing from their node; their services wait for `shoal volume restore`": (
            {volume for _, volume in lost} - {volume for _, volume in lost & saved}
        ),
    }


def _on_lost_disks(view: View, states: States) -> Iterator[tuple[str, str]]:
    """Yield app and name of the named volumes that are gone from a node that has responded."""
    anonymous = {name for r in view.all_keyed(AnonymousVolumes) for name in r.names.values()}
    for claim in view.all_keyed(VolumeClaim):
        is_lost = claim.node_id in map(lost_disk, states)
        service = view.service_named(claim.service)
        if is_lost and service is not None and claim.volume not in anonymous:
            yield app_of(service.spec.labels), claim.volume


def _lacking_a_copy(view: View, states: States) -> Iterator[str]:
    """Yield the replicated volumes of which a node has not responded or has no copy."""
    for volume in view.all_keyed(ReplicatedVolume):
        found = (states.get(node) for node in volume.record.copies)
        if any(state is None or volume.name not in state.volumes for state in found):
            yield volume.name
