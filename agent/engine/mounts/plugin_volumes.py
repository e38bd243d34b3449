"""Mounts a container's plugin volumes, and replaces mounts that die with their plugin.

Each volume is bind-mounted under the directory of `PreparedMounts`. The agent process itself
never accesses these volumes, or any other remote mount, since they can hang.
"""

import asyncio
import errno
import os
from collections.abc import Collection
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.mounts.images_and_subpaths import PreparedMounts
from agent.engine.records import MountPoint
from agent.plugins.blocked_threads import blocked_threads
from agent.plugins.host import HostPlugins
from agent.plugins.mount_program import Bind, Fill, Subpath
from agent.runtime.runtime import Runtime
from agent.volumes import image_content
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.linux import mountinfo
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_CHECK_SECONDS = 5.0
"""Poll interval: the kernel has no event for a FUSE server's exit or for a hang."""
_THREADS = "threads"


class PluginVolumeMounts:
    """Mounts, monitors and unmounts a container's plugin volumes and remote mounts."""

    def __init__(self, plugins: HostPlugins, prepared: PreparedMounts) -> None:
        self._plugins = plugins
        self.children = plugins.children
        self.shares = plugins.shares
        self.volume_disks = plugins.volume_disks
        self.prepared = prepared

    async def mount(self, container: Container, root: Path) -> None:
        """Mount the volumes, and fill new ones from the container's root."""
        for mount in container.record.plugin_mounts:
            fill_from = str(root) if mount.destination in container.record.populate else ""
            request = replace(self._request(container, mount), fill_from=fill_from)
            path = await self._plugins.mounts.mount(container.id, request)
            mounts = container.record.mounts
            container.change(
                mounts=tuple(replace(m, source=path) if m == mount else m for m in mounts)
            )

    async def find_remote(self, container: Container, mounted_volumes: Collection[str]) -> None:
        """Record which binds and `mounted_volumes` are remote mounts that may hang."""
        mounts = container.record.mounts
        if paths := [m.source for m in mounts if m.type == "bind" or m.name in mounted_volumes]:
            remote = await self._plugins.remote_mounts()
            found = await run_in_dedicated_thread(lambda: tuple(filter(remote.overlap, paths)))
            container.change(remote_sources=found)

    async def prepare_remote(self, container: Container, root: Path) -> None:
        """Mount subpaths of remote `local` volumes; fill new ones from the image."""
        record, children = container.record, self._plugins.children
        for mount in record.mounts:
            if mount.is_of_plugin or not record.is_remote(mount):
                continue
            target = self.prepared.source(container, mount)
            if mount.subpath:
                await children.prepare(mount.name, Subpath(mount.source, mount.subpath, target))
            if mount.destination in record.populate and await asyncio.to_thread(
                image_content.has_directory, root, mount.destination
            ):
                await children.exists(target)  # shows a hang sooner than the deadline of a copy
                marker = str(image_content.marker_of(mount.source))
                request = Fill(mount.name, str(root), mount.destination, target, marker)
                await children.prepare(mount.name, request)

    async def release(self, container: Container) -> None:
        """Unmount the container's prepared mounts and notify the plugins."""
        for mount in container.record.mounts:
            if mount.is_of_plugin or (mount.subpath and container.record.is_remote(mount)):
                await self._plugins.children.unbind(self.prepared.source(container, mount))
        await run_in_dedicated_thread(partial(self.prepared.unmount, container))
        names = {mount.name for mount in container.record.plugin_mounts}
        await self._plugins.mounts.release(container.id, names)

    def needs_watching(self, container: Container) -> bool:
        """Whether the container may use a plugin volume, directly or via a bind."""
        return bool(container.record.remote_mounts) and any(self._plugins.records)

    async def watch(self, container: Container, runtime: Runtime) -> None:
        """Report a running container's broken mounts and replace dead ones, until cancelled."""
        mounts = await asyncio.to_thread(mountinfo.mounts)
        fuse = {
            entry.mount_point.name for entry in mounts if entry.filesystem.startswith("fuse")
        }
        by_volume: dict[str, list[Bind]] = {}
        for mount in container.record.plugin_mounts:
            request = replace(self._request(container, mount), pid=container.state.pid)
            request = replace(request, is_fuse=Path(request.target).name in fuse)
            by_volume.setdefault(mount.title, []).append(request)
        try:
            async with asyncio.TaskGroup() as group:
                for volume, requests in by_volume.items():
                    group.create_task(
                        self._keep_alive(container, volume, requests), name=volume
                    )
                titles = dict.fromkeys(container.record.remote_mounts)
                await _watch_threads(container, runtime, titles)
        finally:
            for part in (*by_volume, _THREADS):
                container.set_delay(part, "")

    async def _keep_alive(
        self, container: Container, volume: str, requests: list[Bind]
    ) -> None:
        what, report = f"the mount of {volume}", partial(container.set_delay, volume)
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            error = await self._plugins.children.check(requests[0].target)
            if error == errno.ENOTCONN and requests[0].is_fuse:
                report(f"{what} is dead: it waits for its plugin")
                await self._replace(container.id, requests)
                report("")
            elif error == errno.ETIMEDOUT:
                report(f"{what} does not answer: it hangs")
            else:
                report(f"{what} fails: {os.strerror(error).lower()}" if error else "")

    async def _replace(self, container: str, requests: list[Bind]) -> None:
        volume, failure = requests[0].volume, ""
        self._plugins.mounts.give_up(volume, container, has_died=True)
        while True:
            try:
                for request in requests:
                    await self._plugins.mounts.mount(container, request)
            except ClusterError as error:
                if failure != str(error):
                    _log.warning("mount is dead", container=container, reason=str(error))
                failure = str(error)
            else:
                _log.info("dead mount replaced", container=container, volume=volume)
                return
            # Release before sleeping: a plugin that counts mounts only remounts once all are
            # released.
            self._plugins.mounts.give_up(volume, container)
            await asyncio.sleep(_CHECK_SECONDS)

    def _request(self, container: Container, mount: MountPoint) -> Bind:
        return Bind(
            volume=mount.name,
            target=self.prepared.source(container, mount),
            destination=mount.destination,
            subpath=mount.subpath,
            read_only=not mount.rw,
        )


async def _watch_threads(
    container: Container, runtime: Runtime, volumes: Collection[str]
) -> None:
    """Report container threads stuck in I/O, unless a broken mount is reported."""
    reason = f"a process hangs in a file system, probably in {' or '.join(volumes)}"
    blocked: set[tuple[str, bytes]] = set()
    while True:
        await asyncio.sleep(_CHECK_SECONDS)
        try:
            pids = await runtime.pids(container.id)
        except ClusterError:  # the container has just exited
            return
        before, blocked = blocked, await run_in_dedicated_thread(partial(blocked_threads, pids))
        is_explained = container.state.status == "paused" or any(
            map(container.delays.get, volumes)
        )
        container.set_delay(_THREADS, reason if before & blocked and not is_explained else "")
