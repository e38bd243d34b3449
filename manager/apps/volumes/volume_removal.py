"""Decides which volumes are removed with an app, and removes them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from datetime import datetime
from shlex import join

import msgspec
from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.version_notes import note_of
from manager.apps.history.versions import stored_versions
from manager.apps.volumes.external_volumes import named_volumes
from manager.orchestration.scheduler import anonymous_volumes
from manager.state.keyed_changes import delete, edit
from manager.state.view import View, adopted_volumes
from shoal.common.engine_http.callers import caller_apps
from shoal.model.api.apps.deploys import AppRemoval
from shoal.model.api.hosts import NODE_DOWN, Inventory, InventoryItem
from shoal.model.apps.records import ExternalVolumes
from shoal.model.apps.versions import AppVersion, app_of, short_name
from shoal.model.changes import Change
from shoal.model.errors import ClusterError, Conflict, NotFound
from shoal.model.git.grants import GitGrants
from shoal.model.git.sources import TOKEN_PREFIX
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts

_ATTEMPTS = 10
"""A node removes the container of a stopped task a moment after it reports its end."""
_EXTERNAL = "it is external"


class VolumeNodes(msgspec.Struct, frozen=True):
    """Requests to the nodes: list their volumes, and delete a listed one."""

    inventory: Callable[[], Awaitable[Inventory]]
    remove: Callable[[InventoryItem], Awaitable[None]]


class AppVolumes:
    """An app's volumes according to its specs. Create it before the app is removed."""

    def __init__(self, view: View, app: str) -> None:
        self._view = view
        self._app = app
        self._record = view.keyed(ExternalVolumes, app)
        services = view.services_of_app(app)
        versions = read_history(view, app).versions
        history = [spec for version in versions for spec in version.services.values()]
        is_own: dict[str, bool] = {}
        for specs in (*(v.services.values() for v in versions), [s.spec for s in services]):
            is_own |= _ownership(app, specs)  # the newest declaration counts
        self.names = sorted(is_own)
        self._own = {name for name, owns in is_own.items() if owns}
        recorded = self._record.names if self._record is not None else ()
        self._external = {*is_own, *recorded} - self._own
        self._once_own = {name for spec in history for name in _own_volumes(app, spec)}
        self._granted = _possibly_granted(view, app, versions)
        self.anonymous = {
            name: f"it is the anonymous volume of {short_name(service.spec)} at {path} on"
            f" {record.hostname}"
            for service in services
            if (record := adopted_volumes(view, service)) is not None
            for path, name in record.names.items()
        }
        self._own.update(self.anonymous)

    def record_changes(self, now: datetime) -> tuple[Change, ...]:
        """Remember external volumes that may have the app's label, for a later removal."""
        known = {*self._once_own, *(self._record.names if self._record else ())}
        names = tuple(
            sorted(n for n in self._external if n in known or n.startswith(f"{self._app}_"))
        )
        if not names:
            return delete(self._view, ExternalVolumes, self._app)
        return edit(self._view, ExternalVolumes, self._app, now, names=names)

    async def plan(self, nodes: VolumeNodes, removal: AppRemoval) -> AppRemoval:
        """Add to `removal` which volumes would be deleted, and which kept."""
        return await self._sorted(nodes, removal, deletes=False)

    async def remove(self, nodes: VolumeNodes, removal: AppRemoval) -> AppRemoval:
        """Delete the volumes, and add the result to `removal`."""
        return await self._sorted(nodes, removal, deletes=True)

    async def _sorted(
        self, nodes: VolumeNodes, removal: AppRemoval, *, deletes: bool
    ) -> AppRemoval:
        notes = dict.fromkeys(self._external.intersection(self.names), _EXTERNAL)
        deleted, left = [], dict[str, list[str]]()
        outside = {}
        for item in (await nodes.inventory()).items:
            if item.app != self._app and item.name not in self._own:
                continue
            if why := self._why_spared(item):
                notes[item.name] = why
            elif failure := await self._delete(nodes, item, deletes=deletes):
                left.setdefault(item.name, []).append(failure)
            else:
                copies = item.replication.copies if item.replication is not None else ()
                hosts = " and ".join(copy.hostname for copy in copies) or item.hostname
                deleted.append(f"{item.name} on {hosts}")
                if fate := _fate_of_files(item):
                    outside[deleted[-1]] = fate
        notes |= {name: "; ".join(failures) for name, failures in left.items()}
        return replace(
            removal,
            volumes=tuple(deleted),
            outside_files=outside,
            kept_volumes=tuple(sorted(notes)),
            volume_notes=notes,
            is_incomplete=bool(left),
        )

    def _why_spared(self, item: InventoryItem) -> str:
        if item.name in self._external:
            return _EXTERNAL
        if item.app not in ("", self._app):
            return "another app has created it"
        if self._may_be_granted(item):
            return "the app has not created it"
        users = [*self._other_users(item), *(f"container {name}" for name in item.containers)]
        if not users:
            return ""
        return "it is in use outside the app" if caller_apps() else f"{users[0]} uses it"

    def _may_be_granted(self, item: InventoryItem) -> bool:
        """A push can declare a granted volume as the app's, and versions outlast the grant."""
        if item.app or item.name in self.anonymous or item.name.startswith(f"{self._app}_"):
            return False
        return bool(caller_apps()) or any(may_be_same(item.name, n) for n in self._granted)

    def _other_users(self, item: InventoryItem) -> Iterator[str]:
        view = self._view
        for service in filter(None, map(view.service_named, item.services)):
            if app_of(service.spec.labels) != self._app:
                yield f"service {service.spec.name}"
        for app in sorted(
            {version.app for version in view.all_keyed(AppVersion)} - {self._app}
        ):
            specs = stored_versions(view, app)[-1].services.values()
            if any(item.name in named_volumes(spec) for spec in specs):
                yield f"app {app}"

    async def _delete(self, nodes: VolumeNodes, item: InventoryItem, *, deletes: bool) -> str:
        """Delete one copy if `deletes`; return why it is left, and what to do then."""
        again = f"`{join(('shoal', 'rm', self._app, '--volumes'))}`"
        if item.state == NODE_DOWN:
            return (
                f"node {item.hostname} does not respond; run {again} when it is back, to"
                " delete that copy"
            )
        for attempts_left in reversed(range(_ATTEMPTS if deletes else 0)):
            try:
                await nodes.remove(item)
            except NotFound:
                break
            except ClusterError as error:
                if not (isinstance(error, Conflict) and attempts_left):
                    return f"on {item.hostname}: {error}; run {again} to try again to delete it"
                await asyncio.sleep(1)
            else:
                break
        return ""


def keeping_anonymous_volumes(view: View, service: Service, now: datetime) -> Iterator[Change]:
    """Yield the changes that keep a node from deleting them with the service's container."""
    if (record := adopted_volumes(view, service)) and (node := view.node(record.node_id)):
        yield from anonymous_volumes.replacing(view, service, node, {}, now)


def _possibly_granted(view: View, app: str, versions: Iterable[AppVersion]) -> set[str]:
    """Return the granted volumes, and all that a push has mounted: a grant may have ended."""
    names = record.volumes if (record := view.keyed(GitGrants, app)) else set()
    for version in versions:
        if (note := note_of(view, version)) and note.person == TOKEN_PREFIX + app:
            names.update(*map(named_volumes, version.services.values()))
    return names


def _own_volumes(app: str, spec: ServiceSpec) -> Iterator[str]:
    """Yield the volumes that a spec creates for the app; an external one has no labels."""
    for mount in volume_mounts(spec):
        if mount.volume_options is not None and app_of(mount.volume_options.labels) == app:
            yield mount.source


def _ownership(app: str, specs: Iterable[ServiceSpec]) -> dict[str, bool]:
    """Return the volumes of these specs, and whether all their mounts declare the app's own."""
    found: dict[str, bool] = {}
    for spec in specs:
        own = set(_own_volumes(app, spec))
        for name in named_volumes(spec):
            found[name] = found.get(name, True) and name in own
    return found


def _fate_of_files(item: InventoryItem) -> str:
    """Say what a removal does to files that are not in the volume's own directory."""
    if is_volume_plugin(item.driver):
        return f"its plugin {item.driver} decides whether its files stay"
    if item.mounts_device:
        return "its files stay on the share, device or host path that it mounts"
    return ""
