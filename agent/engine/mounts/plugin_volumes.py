"""Mounts the plugins' volumes of a container, and replaces mounts that die with their plugin.

Each is bound where `PreparedMounts` has subpaths. The agent itself never looks into it.
"""

import asyncio
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.mounts.images_and_subpaths import PreparedMounts
from agent.engine.records import MountPoint
from agent.plugins.host import HostPlugins
from agent.plugins.mount_program import Bind
from shoal.common import mountinfo
from shoal.model.errors import ClusterError

log = structlog.get_logger(__name__)

_CHECK_SECONDS = 5.0
"""The kernel has no event for the end of a FUSE server."""


class PluginVolumeMounts:
    """Called by `bundle_preparation` around each run, and by `background_tasks` during it."""

    def __init__(self, plugins: HostPlugins, prepared: PreparedMounts) -> None:
        self._plugins = plugins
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

    async def release(self, container: Container) -> None:
        """Tell the plugins that the container's binds are gone."""
        names = {each.name for each in container.record.plugin_mounts}
        await self._plugins.mounts.release(container.id, names)

    async def watch(self, container: Container) -> None:
        """Keep the FUSE mounts of a running container alive, until cancelled."""
        mounts = await asyncio.to_thread(mountinfo.mounts)
        fuse = {each.mount_point.name for each in mounts if each.filesystem.startswith("fuse")}
        by_volume: dict[str, list[Bind]] = {}
        for mount in container.record.plugin_mounts:
            request = replace(self._request(container, mount), pid=container.state.pid)
            if Path(request.target).name in fuse:
                by_volume.setdefault(mount.name, []).append(request)
        async with asyncio.TaskGroup() as group:
            for name, requests in by_volume.items():
                group.create_task(self._keep_alive(container, requests), name=f"watch {name}")

    async def _keep_alive(self, container: Container, requests: list[Bind]) -> None:
        what = f"the mount of volume {requests[0].volume}"
        report = partial(container.set_delay, what)
        try:
            while True:
                await asyncio.sleep(_CHECK_SECONDS)
                if is_dead := await self._plugins.children.is_dead(requests[0].target):
                    report(f"{what} is dead: it waits for its plugin")
                    await self._replace(container.id, requests)
                report(f"{what} does not answer: its plugin hangs" if is_dead is None else "")
        finally:
            report("")

    async def _replace(self, container: str, requests: list[Bind]) -> None:
        volume, failure = requests[0].volume, ""
        self._plugins.mounts.give_up(volume, container)
        while True:
            try:
                for request in requests:
                    await self._plugins.mounts.mount(container, replace(request, is_fuse=True))
            except ClusterError as error:
                if failure != str(error):
                    log.warning("mount is dead", container=container, reason=str(error))
                failure = str(error)
            else:
                log.info("dead mount replaced", container=container, volume=volume)
                return
            # Before the pause: a plugin that counts mounts anew only when all have let go.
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
