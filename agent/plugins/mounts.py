"""Calls plugins to mount and unmount volumes for containers.

Each Mount is recorded before it is sent, and stays recorded until the plugin has responded to
its Unmount. So the plugin's reference counts stay correct even if it or the agent exits.
"""

import asyncio
import contextlib
from collections.abc import Collection, Coroutine
from functools import partial
from typing import Any

import structlog
from msgspec.structs import replace

from agent.loops import HOST_ERRORS
from agent.plugins.client import InvalidAnswer, Refused, with_retries
from agent.plugins.mount_children import MountChildren
from agent.plugins.mount_program import Bind
from agent.plugins.volume_driver import VolumeDriver
from agent.plugins.volume_records import Reference, VolumeRecords
from agent.plugins.volumes import PluginVolumes
from agent.task_delays import cancelled_at_stop, delayed_by
from agent.volumes.local_driver import UsersOf
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.backoff import Backoff
from shoal.model.errors import ClusterError, FailedPrecondition

_log = structlog.get_logger(__name__)

_RETRIES = Backoff(first=1.0, cap=15.0)
_CLEAN_UP_SECONDS = 10.0
"""How long stopping or removing a container waits for plugins."""


class PluginMounts(TaskOwner):
    """Tracks containers' references to plugin volumes. Use it with `async with`."""

    def __init__(
        self, volumes: PluginVolumes, records: VolumeRecords, children: MountChildren
    ) -> None:
        super().__init__()
        self._volumes = volumes
        self._records = records
        self._children = children
        self._retried: set[str] = set()
        self._patience = 0.0  # agent startup does not wait for plugins

    def adopt(self, containers: Collection[str]) -> None:
        """Release the volume references of containers that did not survive a restart."""
        self._patience = _CLEAN_UP_SECONDS
        for volume in self._records:
            users = {reference.container for reference in volume.references.values()}
            for gone in users.difference(containers):
                self.give_up(volume.name, gone)
                self._start_task(self._unmount(volume.name), f"unmount {volume.name}")

    async def mount(self, container: str, request: Bind) -> str:
        """Mount a volume, bind it as requested, and return the plugin's path on the host."""
        name = request.volume
        if (volume := self._records.get(name)) is None:
            raise FailedPrecondition(f"get {name}: no such volume")
        with delayed_by(f"waits for plugin {volume.driver} to mount volume {name}"):
            async with self._records.lock(name):
                return await with_retries(partial(self._attempt, container, request))

    async def _attempt(self, container: str, request: Bind) -> str:
        volume = self._records[request.volume]
        driver = await self._volumes.survey.driver(volume.driver)
        try:
            return await self._mount(driver, container, request)
        except InvalidAnswer:
            await self._repair(driver, volume.name)  # for the next start
            raise
        except Refused:
            if not await self._repair(driver, volume.name):
                raise
        return await self._mount(driver, container, request)

    async def _repair(self, driver: VolumeDriver, name: str) -> bool:
        """Clear dead mounts and recreate a lost volume; return whether either was needed."""
        volume = self._records[name]
        if was_dead := await self._volumes.clear_mountpoint(driver, name):
            self._records.detached.add(name)
        if await driver.get(name) is not None:
            return was_dead
        await driver.create(name, volume.options)
        return True

    async def _mount(self, driver: VolumeDriver, container: str, request: Bind) -> str:
        references = self._records[request.volume].references.values()
        path = next(
            (reference.path for reference in references if reference.container == container), ""
        )
        path = path or await self._volumes.add_reference(driver, request.volume, container)
        root, inside = driver.plugin.locate(path)
        is_fuse = request.is_fuse or request.volume in self._records.detached
        await self._children.bind(
            driver.plugin.name, replace(request, root=str(root), path=inside, is_fuse=is_fuse)
        )
        self._records.detached.discard(request.volume)
        return driver.plugin.host_path(path)

    def give_up(self, name: str, container: str, *, has_died: bool = False) -> bool:
        """Mark a container's reference for Unmount; return False if it has none.

        `has_died`: the mount is dead, so the plugin may have lost its reference count too.
        """
        volume = self._records.get(name)
        for mount_id, reference in volume.references.items() if volume else ():
            if reference.container == container:
                due = Reference(path="" if has_died else reference.path)
                self._records.set_reference(name, mount_id, due)
                return True
        return False

    async def release(self, container: str, names: Collection[str]) -> None:
        """Release a container's references. Unavailable or slow plugins are retried later."""
        async with asyncio.TaskGroup() as group:
            for name in names:
                if self.give_up(name, container):
                    group.create_task(self.briefly(self._unmount(name)), name="release")
                elif name not in self._retried:  # a Mount may have had no response
                    self._start_task(self._unmount(name), f"unmount {name}")

    async def remove_anonymous(self, name: str, users_of: UsersOf) -> None:
        """Remove a removed container's volume if it is an anonymous plugin volume."""
        if (volume := self._records.get(name)) is None or not volume.anonymous:
            return
        try:
            await self.briefly(self._volumes.remove(volume, users_of, force=False))
        except ClusterError as error:
            _log.info("anonymous volume not removed", volume=name, reason=str(error))

    async def briefly(self, work: Coroutine[Any, Any, None]) -> None:
        """Wait briefly for a plugin operation, then let it finish in the background."""
        with contextlib.suppress(TimeoutError), cancelled_at_stop():
            async with asyncio.timeout(self._patience):
                await self._shielded(work, "clean up a volume")

    async def _unmount(self, name: str) -> None:
        if (reason := await self._try_unmount(name)) and name not in self._retried:
            _log.warning("volume not unmounted, will retry", volume=name, reason=reason)
            self._retried.add(name)
            self._start_task(self._retry_unmount(name), f"unmount {name}")

    async def _retry_unmount(self, name: str) -> None:
        for delay in _RETRIES.without_jitter():
            await asyncio.sleep(delay)
            if not await self._try_unmount(name):
                break
        self._retried.remove(name)

    async def _try_unmount(self, name: str) -> str:
        """Send the pending Unmounts; return the error, or ""."""
        try:
            async with self._records.lock(name):
                volume = self._records.get(name)
                if volume and not all(
                    reference.container for reference in volume.references.values()
                ):
                    await self._volumes.unmount_due(
                        await self._volumes.survey.driver(volume.driver), name
                    )
        except (ClusterError, *HOST_ERRORS) as error:
            return str(error) or repr(error)
        return ""
