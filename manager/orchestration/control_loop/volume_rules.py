"""Wake rules and key lists for the deciders that maintain volume records."""

from collections.abc import Iterable

from manager.orchestration.control_loop import service_rules
from manager.orchestration.control_loop.service_rules import node_changed, task_changed
from manager.orchestration.control_loop.wake_rules import ALL, on_change_of
from manager.state.view import View
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Event
from shoal.model.defaults import is_global
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.volumes.local_volumes import local_volumes, volume_mounts
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumeDetails,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
)
from shoal.model.volumes.written_volumes import AppImageVolumes, NodeWrittenVolumes


def anonymous_volume_owners(view: View) -> Iterable[str]:
    """Return the IDs of app services, and of deleted ones with a volume record."""
    recorded = (record.id.partition("/")[2] for record in view.all_keyed(AnonymousVolumes))
    return (
        *(service.id for service in view.services() if app_of(service.spec.labels)),
        *recorded,
    )


@on_change_of(
    *(Service, Task, NodeVolumeDetails, NodeWrittenVolumes),
    *(AnonymousVolumes, AppVersion, AppImageVolumes, Node),
)
def anonymous_volumes(event: Event, view: View) -> Iterable[str]:
    """Wake an app's service when its spec, tasks or reported volumes change.

    A node's new session may end the wait for a volume that a restore did not find, and a
    node that is usable again is no longer abandoned.
    """
    match event.object:
        case Node() as node:
            was_connected = isinstance(event.before, Node) and event.before.is_connected
            here = (
                view.tasks_of_node(node.id) if node.is_connected and not was_connected else ()
            )
            ids = {t.service_id for t in here if app_of(t.service_spec.labels)}
            return (*ids, *_abandoning(view)) if node_changed(event) else ids
        case AnonymousVolumes(id=key):
            return (key.partition("/")[2],)
        case Task() as task:
            return (task.service_id,) if app_of(task.service_spec.labels) else ()
        case NodeVolumeDetails(details=details):
            tasks = (view.task(entry.task_id) for entry in details.tasks) if details else ()
            return [task.service_id for task in tasks if task is not None]
        case NodeWrittenVolumes(names=names):
            return [
                record.id.partition("/")[2]
                for record in view.all_keyed(AnonymousVolumes)
                if not {*names}.isdisjoint(record.names.values())
            ]
        case AppImageVolumes(id=key):
            return [service.id for service in view.services_of_app(key.partition("/")[2])]
        case AppVersion() as version:
            return [service.id for service in view.services_of_app(version.app)]
        case service:
            return (service.id,)


@on_change_of(OutdatedCopy, VolumeClaim, NodeVolumes, Service, Node, Task, ReplicatedVolume)
def outdated_copies(event: Event, view: View) -> Iterable[str]:
    """Wake the decider for outdated volume copies, if any are recorded."""
    if not view.all_keyed(OutdatedCopy):
        return ()
    match event.before, event.after:
        case before, Task(service_spec=spec) as task:  # only a global service has no claims
            is_placed = not isinstance(before, Task) or before.node_id != task.node_id
            is_relevant = is_placed and is_global(spec) and any(volume_mounts(spec))
        case Task(), None:
            is_relevant = False
        case Service() as before, Service() as after:
            is_relevant = is_global(after.spec) and (
                local_volumes(before.spec) != local_volumes(after.spec)
            )
        case Node() as before, Node() as after:
            is_relevant = before.hostname != after.hostname
        case _:
            is_relevant = True
    return (ALL,) if is_relevant else ()


@on_change_of(Service, NodeVolumeDetails)
def host_mounts(event: Event, view: View) -> Iterable[str]:
    """Wake if a service's volumes or a node's host mounts have changed."""
    del view
    return (ALL,) if _volumes(event.before) != _volumes(event.after) else ()


def placed_apps(view: View) -> Iterable[str]:
    return [record.app for record in view.all_keyed(AppPlacement)]


@on_change_of(Service, Task, AppVersion)
def app_placements(event: Event, view: View) -> Iterable[str]:
    """Wake an app when its service or task changes, or a version is deleted."""
    match event.object:
        case Task(service_spec=spec) | Service(spec=spec):
            app = app_of(spec.labels)
        case AppVersion(app=app) if event.after is None:
            pass
        case _:
            return ()
    return (app,) if app and view.keyed(AppPlacement, app) is not None else ()


@on_change_of(Service, Task, Node)
def volume_users(event: Event, view: View) -> Iterable[str]:
    """Wake a service when it or a task with mounts changes.

    A node change wakes the services that may abandon volumes.
    """
    match event.object:
        case Task() as task:
            container = task.spec.container_spec
            return (
                service_rules.service_of(task)
                if container is not None and container.mounts
                else ()
            )
        case Node() if node_changed(event):
            return _abandoning(view)
        case _:
            return service_rules.changed_service(event, view)


def _abandoning(view: View) -> list[str]:
    return [service.id for service in view.services() if ABANDON_VOLUMES in service.spec.labels]


def hold_names(view: View) -> Iterable[str]:
    return [hold.name for hold in view.all_keyed(VolumeHold)]


@on_change_of(VolumeHold, Task)
def holds(event: Event, view: View) -> Iterable[str]:
    return (
        hold_names(view) if isinstance(event.object, VolumeHold) or task_changed(event) else ()
    )


def names_with_claims(view: View) -> Iterable[str]:
    return dict.fromkeys(claim.service for claim in view.all_keyed(VolumeClaim))


@on_change_of(Service, Node, NodeVolumes, VolumeClaim)
def unused_claims(event: Event, view: View) -> Iterable[str]:
    """Wake a removed service's claims; all claims if a node or its volumes changed."""
    match event.object, event.after:
        case Service() as service, None:
            return (service.spec.name,)
        case _, VolumeClaim() as claim:
            return (claim.service,)
        case (Node(), None) | (NodeVolumes(), _):
            return names_with_claims(view)
        case _:
            return ()


def _volumes(stored: object) -> tuple[object, ...]:
    match stored:
        case Service():
            return tuple(volume_mounts(stored.spec))
        case NodeVolumeDetails() if stored.details is not None:
            return stored.details.host_mounts
        case _:
            return ()
