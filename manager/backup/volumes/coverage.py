"""Finds the volumes of apps that backups can cover, and the data that they cannot. Pure."""

import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec import Struct

from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.volume_claims import (
    awaited_volumes,
    report_of,
    shared_plugins,
)
from manager.orchestration.scheduler.volume_nodes import details_of, node_of_copy
from manager.state.app_policies.found_data import found_paths
from manager.state.view import View, adopted_volumes, is_lost, is_review_app, primary_of
from shoal.model.api.volume_backups import UncoveredData, is_same_volume
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.names import object_name
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.canary.records import is_candidate
from shoal.model.container import Mount
from shoal.model.defaults import is_global, is_periodic, replicas_of
from shoal.model.formats.paths import is_within
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand
from shoal.model.shoal_labels import backup_exclusions
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import (
    is_named_by_node,
    local_volumes,
    volume_mounts,
    volumes_of_slot,
)
from shoal.model.volumes.locations import VolumeClaim

FIRST_COPY = "1"
_OF_NODE = "@"
_MAX_NAME = 200
_SOCKETS = (".sock", ".socket")
_Place = tuple[int, Mount, str, NodeID, str]
"""A slot, its mount, the name of the volume, and the ID and name of its node."""


class AppVolume(Struct, frozen=True, kw_only=True):
    """One node's copy of a volume of an app.

    Attributes:
        name: its name in backups. It differs from `volume`, its name on the node, only if the
            volume is anonymous.
        copy: tells the copies on several nodes apart: a slot, or `@NODE` if it cannot move.
        services: the app's services that mount it.
        mount: where the first of them does, as `SERVICE:PATH`.
    """

    app: str
    name: str
    copy: str
    volume: str
    node_id: NodeID
    hostname: str
    services: tuple[str, ...] = ()
    mount: str = ""
    is_excluded: bool = False

    @property
    def key(self) -> str:
        return volume_key(self.app, self.name, self.copy)

    @property
    def can_move(self) -> bool:
        return not self.copy.startswith(_OF_NODE)


class _Use(NamedTuple):
    """A service's use of a volume; `slot` is 0 if the volume belongs to its node."""

    slot: int
    service: str
    mount: str
    name: str
    volume: str
    node_id: NodeID
    hostname: str
    is_excluded: bool


def volume_key(app: str, name: str, copy: str) -> str:
    return f"{app}/{name}/{copy}"


def deployed_apps(view: View) -> list[str]:
    return sorted({app_of(service.spec.labels) for service in view.services()} - {""})


def all_volumes(view: View) -> list[AppVolume]:
    return [volume for app in deployed_apps(view) for volume in volumes_of_app(view, app)]


def volumes_of_app(view: View, app: str) -> list[AppVolume]:
    """Return the local volumes that the app's tasks have used, by name and copy."""
    uses = defaultdict[str, defaultdict[NodeID, list[_Use]]](lambda: defaultdict(list))

    def add(service: Service, places: Iterable[_Place]) -> None:
        for use in sorted(_uses(view, service, places)):
            if not _is_elsewhere(view, use.volume, use.node_id):
                uses[use.name][use.node_id].append(use)

    services = view.services_of_app(app)
    for service in services:
        add(service, _anonymous_places(view, service))
        add(service, _named_places(view, service) if volume_mounts(service.spec) else ())
    claimed = set(uses)
    for service in services:
        add(service, _unclaimed_places(view, service, claimed))
    return [
        volume
        for name in sorted(uses)
        for volume in _copies(app, sorted(sorted(on_node) for on_node in uses[name].values()))
    ]


def _copies(app: str, by_node: Sequence[Sequence[_Use]]) -> Iterator[AppVolume]:
    taken: set[str] = set()
    for uses in by_node:
        first = uses[0]
        copy = str(first.slot) if first.slot else f"{_OF_NODE}{first.hostname}"
        if copy in taken:
            copy = f"{copy}.{first.mount.partition(':')[0]}"
        taken.add(copy)
        yield AppVolume(
            app=app,
            name=first.name,
            copy=copy,
            volume=first.volume,
            node_id=first.node_id,
            hostname=first.hostname,
            services=tuple(sorted({use.service for use in uses})),
            mount=first.mount,
            is_excluded=any(use.is_excluded for use in uses),
        )


def _uses(view: View, service: Service, places: Iterable[_Place]) -> Iterator[_Use]:
    spec = service.spec
    for slot, mount, volume, node_id, hostname in places:
        name = volume if mount.source else anonymous_name(spec.name, mount.target)
        place, skip = mount_name(spec, mount.target), _may_skip(view, spec, mount, name)
        use = _Use(slot, spec.name, place, name, volume, node_id, hostname, skip)
        node = node_of_copy(view, node_id, hostname)  # the host may have rejoined
        if node and (node.id == node_id or volume in report_of(view, node.id).local):
            use = use._replace(node_id=node.id, hostname=node.name)
        yield use


def _anonymous_places(view: View, service: Service) -> Iterator[_Place]:
    if (adopted := adopted_volumes(view, service)) is not None:
        awaited = awaited_volumes(view, service, adopted)
        for path, volume in adopted.names.items():
            home = awaited.get(volume, adopted)
            yield 1, Mount(type="volume", target=path), volume, home.node_id, home.hostname


def _named_places(view: View, service: Service) -> Iterator[_Place]:
    spec = service.spec
    is_shared = shared_plugins(view)
    tasks = view.tasks_of_service(service.id)
    mounts = {mount.source: mount for mount in reversed(volume_mounts(spec))}
    slots = {task.slot for task in tasks if task.wanted}
    for claim in view.all_keyed(VolumeClaim, spec.name):
        source = volumes_of_slot(service, claim.slot, is_shared).get(claim.volume)
        if source and not is_named_by_node(claim.volume) and (claim.slot in slots or not slots):
            yield claim.slot, mounts[source], claim.volume, claim.node_id, claim.hostname
    for source in local_volumes(spec, is_shared):
        for task in tasks if is_global(spec) or ".Node." in source else ():
            node = view.node(task.node_id) if task.node_id is not None else None
            if node is not None and (task.wanted or not slots):
                volume = expand(source, context_of(task, node))
                if volume in report_of(view, node.id).local:
                    yield 0, mounts[source], volume, node.id, node.name


def _unclaimed_places(view: View, service: Service, claimed: set[str]) -> Iterator[_Place]:
    """`shoal run` claims no volume, and its service may never have had a task of its own."""
    spec = service.spec
    if not (is_periodic(spec) or replicas_of(spec) == 0):
        return
    for mount in volume_mounts(spec):
        volume = mount.source
        if volume in claimed or volume not in local_volumes(spec, shared_plugins(view)):
            continue
        for index, node in enumerate(_unclaimed_copies(view, app_of(spec.labels), volume)):
            yield 0 if index else 1, mount, volume, node.id, node.name


def _unclaimed_copies(view: View, app: str, volume: str) -> list[Node]:
    """Return the node of a volume's first copy, and then the ready nodes with further ones.

    The first copy stays the one that its backups came from, or another would displace them.
    """
    homes = {c.node_id for c in view.all_keyed(VolumeClaim) if c.volume == volume}
    if (primary := primary_of(view, volume)) is not None:
        homes = {primary}
    outdated = outdated_copies(view)
    nodes = [
        node
        for node in view.nodes()
        if (node.id, volume) not in outdated and (node.id in homes or not homes)
        if volume in report_of(view, node.id).local
    ]
    record = view.keyed(VolumeBackupRecord, volume_key(app, volume, FIRST_COPY))
    origin = record.origin.node_id if record and record.origin else None
    nodes.sort(key=lambda node: (node.id != origin, is_lost(node)))
    # After a restore on another node, the copy on the lost one must not block backups.
    return nodes[:1] + [node for node in nodes[1:] if not (homes or is_lost(node))]


def anonymous_name(service: str, path: str) -> str:
    """Return the name that an anonymous volume has in backups, whatever its ID.

    >>> anonymous_name("shop_db", "/var/lib/mysql/")
    'shop_db.var-lib-mysql'
    """
    words = posixpath.normpath(path).strip("/").replace("-", "--").replace("/", "-")
    return object_name(f"{service}.{words}", _MAX_NAME)


def mount_name(spec: ServiceSpec, path: str) -> str:
    return f"{short_name(spec)}:{posixpath.normpath(path)}"


def is_anonymous_excluded(spec: ServiceSpec, path: str) -> bool:
    """Whether a service's labels say that its anonymous volume at a path needs no backup."""
    return _is_excluded(
        spec, Mount(type="volume", target=path), anonymous_name(spec.name, path)
    )


def _may_skip(view: View, spec: ServiceSpec, mount: Mount, name: str) -> bool:
    """Whether a service excludes a volume, and has the say.

    A reader has it only if it names the volume, and no service of the app writes to it.
    The volumes of a review app are never backed up.
    """
    if is_review_app(view, app_of(spec.labels)):
        return True
    if not mount.source or _writes(spec, mount.source):
        return _is_excluded(spec, mount, name)
    return _is_excluded(spec, mount, name, by_name=True) and not any(
        _writes(other.spec, mount.source) for other in view.services_of_app(app_of(spec.labels))
    )


def _writes(spec: ServiceSpec, source: str) -> bool:
    return any(mount.source == source and not mount.read_only for mount in volume_mounts(spec))


def _is_excluded(spec: ServiceSpec, mount: Mount, name: str, *, by_name: bool = False) -> bool:
    app, path = app_of(spec.labels), posixpath.normpath(mount.target)
    return any(
        (word.lower() == "true" and not by_name)
        or posixpath.normpath(word) == path
        or is_same_volume(word, app, name)
        for word in backup_exclusions(spec.labels)
    )


def _is_elsewhere(view: View, volume: str, node: NodeID) -> bool:
    details = details_of(view, node)
    is_host_mount = details is not None and volume in details.host_mounts
    return is_host_mount or volume in report_of(view, node).other


def written_host_paths(view: View) -> Iterator[tuple[str, str]]:
    """Yield the host paths in which apps keep data, each with a service that writes to it."""
    for service in view.services():
        spec = service.spec
        if not app_of(spec.labels) or is_temporary(spec.labels):
            continue
        for path, storage in data_mounts(spec).items():
            is_data = storage.type == "bind" and not storage.source.endswith(_SOCKETS)
            if is_data and not _is_excluded(spec, Mount(target=path), storage.source):
                yield storage.source, spec.name


def uncovered_data(view: View, services: Sequence[Service]) -> Iterator[UncoveredData]:
    """Yield the writable data mounts of these services that no backup covers."""
    for service in services:
        spec, app = service.spec, app_of(service.spec.labels)
        local = local_volumes(spec, shared_plugins(view))
        for path, storage in data_mounts(spec).items():
            if _is_excluded(spec, Mount(type="volume", target=path), storage.source):
                continue
            if storage.type == "bind" and storage.source.endswith(_SOCKETS):
                continue
            if storage.type == "bind":
                reason = "a host path is not a volume: use a volume, or back it up on the host"
            elif storage.source not in local or any(
                _is_elsewhere(view, storage.source, node.id) for node in view.nodes()
            ):
                reason = "its data is on a server or in a host path: back it up there"
            elif not app:
                reason = "its service belongs to no app: use shoal volume backup"
            else:
                continue
            yield UncoveredData(
                app=app, service=spec.name, mount=storage.description, reason=reason
            )


def data_outside_volumes(view: View, services: Sequence[Service]) -> Iterator[UncoveredData]:
    """Yield the databases and uploads that nodes have found in these services' containers.

    Unlike `uncovered_data`, they do not fail the backup before a rollout: a rollout that would
    lose them needs consent anyway, and the one that moves them into a volume must go through.
    """
    for service in services:
        spec, app = service.spec, app_of(service.spec.labels)
        for path in () if is_candidate(spec.labels) else sorted(found_paths(view, service)):
            if not any(
                word.lower() == "true" or (word.startswith("/") and is_within(path, word))
                for word in map(posixpath.normpath, backup_exclusions(spec.labels))
            ):
                reason = f"it is in no volume: `shoal status {app}` shows how to move it there"
                yield UncoveredData(app=app, service=spec.name, mount=path, reason=reason)
