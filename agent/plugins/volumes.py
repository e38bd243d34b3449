"""Creates, finds, lists and removes the volumes of plugins.

A request that names a plugin waits for it, as in Docker. Other requests use `survey`.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import UTC
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from agent.images.image import parse_rfc3339
from agent.plugins.client import InvalidAnswer, Refused, Unanswered, Unreachable, with_retries
from agent.plugins.kinds import VOLUME_DRIVER
from agent.plugins.mount_children import MountChildren
from agent.plugins.registry import PluginRegistry
from agent.plugins.survey import MAX_WAIT_SECONDS, VolumeSurvey
from agent.plugins.volume_driver import RemoteVolume, VolumeDriver
from agent.plugins.volume_records import PluginVolume, Reference, VolumeRecords
from agent.task_delays import delayed_by
from agent.volumes.local_driver import UsersOf, Volumes
from agent.volumes.records import ANONYMOUS
from shoal.common.clock import Clock
from shoal.common.linux.mountinfo import is_mounted
from shoal.common.random_values import new_hex_id
from shoal.model.errors import ClusterError, Conflict, InvalidArgument, NotFound
from shoal.model.nodes.plugins import is_plugin_name, is_volume_plugin, short_name

_log = structlog.get_logger(__name__)

Json = dict[str, object]
_MAX_NAME_LENGTH = 1024


class PluginVolumes:
    """The volumes of all plugins."""

    def __init__(
        self,
        registry: PluginRegistry,
        records: VolumeRecords,
        local: Volumes,
        children: MountChildren,
        survey: VolumeSurvey,
        clock: Clock,
    ) -> None:
        self._registry = registry
        self._records = records
        self._local = local
        self._clock = clock
        self._children = children
        self.survey = survey

    async def ensure(
        self, name: str, driver: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> PluginVolume | None:
        """Return a plugin's volume, created if missing; None if it is the local driver's.

        Without a driver, any existing volume of that name matches.
        """
        known = self._records.get(name)
        local_owner = "local" if name in self._local else ""
        owner = known.driver if known else local_owner
        if owner and driver and short_name(owner) != short_name(driver):
            raise _name_taken(name, owner)
        if not (owner or is_volume_plugin(driver)) and (driver or options):
            await self._check_not_listed(name)
        if name and not (owner or driver or options):
            known = await self.find(name)
        elif known and not (driver and await self._is_lost(known)):
            return known
        if known:
            driver, labels, options = (
                known.driver,
                labels or known.labels,
                options or known.options,
            )
        if not is_volume_plugin(driver):
            return None
        if not _is_name(name or "anonymous"):
            message = f"a volume's name has up to {_MAX_NAME_LENGTH} printable characters"
            raise InvalidArgument(message, field="Name")
        if not name:
            name, labels = new_hex_id(), {**labels, ANONYMOUS: ""}
        with delayed_by(f"waits for plugin {driver} to create volume {name}"):
            if known is None:
                await self._wait_for_plugin(driver)
            async with self._records.lock(name):
                return await with_retries(partial(self._create, name, driver, labels, options))

    async def _check_not_listed(self, name: str) -> None:
        """Refuse a local volume that would hide a plugin's.

        Plugins are queried only for names that they have listed.
        """
        if self.survey.known_owners(name) and (listed := await self.find(name)):
            raise _name_taken(name, listed.driver)

    async def _is_lost(self, volume: PluginVolume) -> bool:
        """Whether the plugin reports a volume as missing: another host may have removed it."""

        async def lacks(driver: VolumeDriver) -> bool:
            return await driver.get(volume.name) is None

        try:
            return not volume.references and await self._ask_briefly(volume.driver, lacks)
        except ClusterError:
            return False

    async def clear_mountpoint(self, driver: VolumeDriver, name: str) -> bool:
        """Unmount a killed plugin's dead mounts of a volume; return whether there were any."""
        if (volume := self._records.get(name)) is None or not volume.mountpoint.strip("/."):
            return False
        return await self._children.detach_dead(driver.plugin.host_path(volume.mountpoint))

    async def _wait_for_plugin(self, name: str) -> None:
        async def look() -> None:
            self._registry.find(name, VOLUME_DRIVER)

        may_appear = is_plugin_name(name) and self._registry.has_directory()
        try:
            await (with_retries(look, NotFound) if may_appear else look())
        except NotFound as error:
            raise NotFound(f"error looking up volume plugin {name}: {error}") from error

    async def _create(
        self, name: str, plugin: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> PluginVolume:
        if (known := self._records.get(name)) is not None and known.references:
            return known
        driver = await self.survey.driver(plugin)
        await self.survey.greet(driver)
        if (remote := await driver.get(name)) is None:
            await self.clear_mountpoint(driver, name)
            try:
                await driver.create(name, options)
            except Refused:
                if await driver.get(name) is None:  # or another host was faster
                    raise
            remote = await driver.get(name) or RemoteVolume(name)
        elif known is not None:
            return known
        volume = self._volume(driver.plugin.name, remote)
        volume = replace(volume, labels=labels, options=options)
        self._records.add(volume)
        return volume

    async def find(self, name: str) -> PluginVolume | None:
        """Return the volume of that name, if a plugin has it."""
        if name in self._local or not _is_name(name):
            return None
        if (known := self._records.get(name)) is not None:
            return known
        found = await self.survey.owner_of(name)
        return self._volume(*found) if found else None

    async def inspect(self, volume: PluginVolume) -> Json:
        """Return Docker's JSON; if the plugin fails, `Status` has the error."""

        async def describe(driver: VolumeDriver) -> Json:
            if (remote := await driver.get(volume.name)) is None:
                raise Refused(f"plugin {volume.driver} does not have it; a mount creates it")
            path = driver.plugin.host_path(remote.mountpoint or await driver.path(volume.name))
            return _wire(volume, path) | ({"Status": remote.status} if remote.status else {})

        try:
            return await self._ask_briefly(volume.driver, describe)
        except ClusterError as error:
            return _wire(volume, "") | {"Status": {"Error": str(error)}}

    async def list_all(
        self, users_of: UsersOf, is_wanted: Callable[[str], bool] = bool
    ) -> tuple[list[tuple[PluginVolume, Json]], list[str]]:
        """Return all volumes with their JSON, and a warning for each plugin that fails.

        Only plugins whose names pass `is_wanted` are queried.
        """
        before = list(self._records)
        lists = await self.survey.lists(is_wanted)
        rows: dict[str, tuple[PluginVolume, Json]] = {}
        for plugin, (remotes, failure) in lists.items():
            if not failure and self.survey.scopes.get(plugin) == "global":
                for each in before:
                    if each.driver == plugin and each.name not in remotes:
                        self._forget_if_unused(each, users_of)
            rows = await self._rows(plugin, remotes.values()) | rows
        rows = {record.name: (record, _wire(record, "")) for record in self._records} | rows
        warnings = [failure for _, failure in lists.values() if failure]
        return [row for name, row in rows.items() if name not in self._local], warnings

    async def _rows(
        self, plugin: str, remotes: Iterable[RemoteVolume]
    ) -> dict[str, tuple[PluginVolume, Json]]:
        try:
            host_path = self._registry.find(plugin, VOLUME_DRIVER).host_path
        except ClusterError:  # it was just removed, or a warning reports its invalid file
            return {}
        rows = {}
        for remote in remotes:
            volume = self._records.get(remote.name) or self._volume(plugin, remote)
            if volume.driver == plugin and _is_name(volume.name):
                rows[volume.name] = volume, _wire(volume, host_path(remote.mountpoint))
            await asyncio.sleep(0)  # there may be thousands
        return rows

    def _forget_if_unused(self, volume: PluginVolume, users_of: UsersOf) -> None:
        """Drop the record of a volume that another host has removed."""
        is_idle = not (volume.references or self._records.lock(volume.name).locked())
        if is_idle and self._records.get(volume.name) is volume:
            with contextlib.suppress(Conflict):
                self._local.check_unused(volume.name, users_of)
                self._records.remove(volume.name)

    async def remove(
        self, volume: PluginVolume, users_of: UsersOf, *, force: bool, if_claimed: bool = False
    ) -> None:
        """Remove a volume through its plugin. With `force`, drop the record even on failure."""

        async def attempt() -> None:
            driver = await self.survey.driver(volume.driver)
            await self.unmount_due(driver, volume.name)
            await self.clear_mountpoint(driver, volume.name)
            try:
                await driver.remove(volume.name)
            except Refused:
                if any(remote.name == volume.name for remote in await driver.volumes()):
                    if not await self._correct_count(driver, volume.name):
                        raise
                    await driver.remove(volume.name)

        self._local.check_unused(volume.name, users_of, if_claimed=if_claimed)
        async with self._records.lock(volume.name):
            self._local.check_unused(volume.name, users_of, if_claimed=if_claimed)
            try:
                await (attempt() if force else with_retries(attempt))
            except ClusterError:
                if not force:
                    raise
            self._records.remove(volume.name)
            self.survey.forget_volume(volume.driver, volume.name)

    async def _correct_count(self, driver: VolumeDriver, name: str) -> bool:
        """Mount and unmount to fix a plugin's negative count; return whether it worked."""
        if (volume := self._records.get(name)) is None or not volume.refused_unmounts:
            return False
        path = await self.add_reference(driver, name, "")
        await self.unmount_due(driver, name)
        return not await _has_mount(driver, path)  # a Remove might delete the server's files

    async def add_reference(self, driver: VolumeDriver, name: str, container: str) -> str:
        """Call the plugin's Mount and return the path. The caller must hold the lock.

        A plugin that has lost its reference count, as after a reboot, may refuse an Unmount yet
        go below zero. It then answers Mounts with an unmounted directory, where writes would
        stay on the host. So Mount is repeated once for each refused Unmount.
        """
        await self.unmount_due(driver, name)
        while True:
            mount_id = new_hex_id()
            path = await self._call_mount(driver, name, mount_id)
            has_mount = await _has_mount(driver, path)
            volume = self._records[name]
            if has_mount or volume.has_mount is False or not volume.refused_unmounts:
                break
            self._records.set_reference(name, mount_id, None)
            self._records.change(name, refused_unmounts=volume.refused_unmounts - 1)
        self._records.set_reference(name, mount_id, Reference(container, path))
        self._records.change(name, has_mount=volume.has_mount or has_mount, refused_unmounts=0)
        return path

    async def _call_mount(self, driver: VolumeDriver, name: str, mount_id: str) -> str:
        self._records.set_reference(name, mount_id, Reference())
        try:
            return await driver.mount(name, mount_id)
        except (Unreachable, Refused) as error:
            if not isinstance(error, InvalidAnswer):
                self._records.set_reference(name, mount_id, None)
            raise

    async def unmount_due(self, driver: VolumeDriver, name: str) -> None:
        """Call Unmount for the references that no container uses. The caller has the lock."""
        volume = self._records.get(name)
        references = volume.references if volume is not None else {}
        is_used = any(mounted.container for mounted in references.values())
        for mount_id, reference in references.items():
            # Many plugins only keep a count: an extra Unmount would take the volume from its
            # users.
            if reference.container or (is_used and not reference.path):
                continue
            try:
                await driver.unmount(name, mount_id)
            except Refused as error:
                _log.warning("plugin refuses to unmount", volume=name, reason=str(error))
                refused = self._records[name].refused_unmounts + 1
                self._records.change(name, refused_unmounts=refused)
            except Unanswered:
                # Retry only once: a plugin may crash on every unexpected Unmount.
                self._records.set_reference(
                    name, mount_id, Reference() if reference.path else None
                )
                raise
            self._records.set_reference(name, mount_id, None)

    def _volume(self, plugin: str, remote: RemoteVolume) -> PluginVolume:
        created = parse_rfc3339(remote.created_at)
        is_known = created is not None and 1970 <= created.year < 9999
        return PluginVolume(
            allows_dockerenv=True,
            name=remote.name,
            driver=plugin,
            scope=self.survey.scopes.get(plugin, "local"),
            mountpoint=remote.mountpoint,
            created_at=created.astimezone(UTC) if created and is_known else self._clock.now(),
        )

    async def _ask_briefly[T](
        self, plugin: str, question: Callable[[VolumeDriver], Awaitable[T]]
    ) -> T:
        try:
            async with asyncio.timeout(MAX_WAIT_SECONDS):
                return await question(await self.survey.driver(plugin))
        except TimeoutError as error:
            message = f"plugin {plugin} did not respond within {MAX_WAIT_SECONDS:g} s"
            raise Unanswered(message) from error


async def _has_mount(driver: VolumeDriver, path: str) -> bool:
    return await asyncio.to_thread(is_mounted, Path(driver.plugin.host_path(path)))


def _name_taken(name: str, owner: str) -> Conflict:
    return Conflict(
        f"create {name}: driver '{owner}' already has volume '{name}': volume name must be"
        " unique"
    )


def _is_name(text: str) -> bool:
    return 0 < len(text) <= _MAX_NAME_LENGTH and text.isprintable()


def _wire(volume: PluginVolume, path: str) -> Json:
    return volume.to_wire() | {
        "Driver": volume.driver,
        "Scope": volume.scope,
        "Mountpoint": path,
    }
