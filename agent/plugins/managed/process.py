"""Runs managed plugins under the container runtime, so that they outlive the agent."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from agent.disk.tree_removal import remove_tree
from agent.images.store import ImageStore
from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from agent.logs.rotation import Rotation, Rotator
from agent.loops import Loop, RunLoop
from agent.plugins import mount_calls
from agent.plugins.client import one_line
from agent.plugins.managed.layout import Layout
from agent.plugins.managed.record import PluginRecord
from agent.plugins.settings import PluginSettings
from agent.runtime.oci import rootfs
from agent.runtime.runtime import Bundle, Runtime
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.linux import libc
from shoal.common.linux.inotify import Inotify
from shoal.common.linux.mountinfo import mount_points_below
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition, NotFound

_START_SECONDS, _STOP_SECONDS = 30.0, 10.0
_SOCKET_CHECK_SECONDS = 0.05
_ROTATION = Rotation(max_size=5 << 20, max_files=2)


class PluginProcesses:
    """Starts and stops plugins. The caller serializes operations on each plugin."""

    def __init__(
        self,
        settings: PluginSettings,
        runtime: Runtime,
        images: ImageStore,
        logs: LogReader,
        watches: Inotify,
        run_loop: RunLoop,
    ) -> None:
        self._run_loop = run_loop
        self.settings = settings
        self._runtime = runtime
        self._images = images
        self._logs = logs
        self._watches = watches

    async def adopt(self, record: PluginRecord) -> bool:
        """Adopt a plugin that an earlier agent started; return whether it is running."""
        namespaces = [] if record.config.pid_host else [{"type": "pid"}]
        linux = {"cgroupsPath": Layout(self.settings, record).cgroup, "namespaces": namespaces}
        found = await self._runtime.adopt(self._bundle(record, {"linux": linux}))
        return found is not None and found.running

    async def start(self, record: PluginRecord) -> None:
        """Start a plugin and wait for its socket. On failure, nothing is left running."""
        layout = Layout(self.settings, record)
        try:
            await self._runtime.delete(record.id)
            layers = await self._images.layers(record.content.image_id)
            spec = await run_in_dedicated_thread(partial(_prepare, layout, layers))
            await self._runtime.create(self._bundle(record, spec))
            await self._runtime.start(record.id)
            await self._wait_for_socket(record, layout.socket)
        except (ClusterError, OSError) as error:
            await self._runtime.delete(record.id)
            raise FailedPrecondition(f"plugin {record.name} did not start: {error}") from error

    async def _wait_for_socket(self, record: PluginRecord, socket: Path) -> None:
        for _ in range(int(_START_SECONDS / _SOCKET_CHECK_SECONDS)):
            try:
                async with asyncio.timeout(_SOCKET_CHECK_SECONDS):
                    ended = await self._runtime.wait(record.id)
            except TimeoutError:
                if await asyncio.to_thread(os.path.lexists, socket):
                    return
            else:
                raise Conflict(f"it exited with {ended.code}{await self._last_output(record)}")
        raise Conflict(
            f"it has not opened /run/docker/plugins/{socket.name} within {_START_SECONDS:g} s"
            f"{await self._last_output(record)}"
        )

    async def wait(self, record: PluginRecord) -> int:
        """Wait for the plugin's exit code, rotating its log in the meantime."""
        layout = Layout(self.settings, record)
        rotator = Rotator(layout.state, layout.bundle, _ROTATION, self._watches)
        async with asyncio.TaskGroup() as group:
            loop = Loop("log rotation", rotator.run, of=record.name, fails_upgrade=False)
            rotating = group.create_task(self._run_loop(loop), name=f"rotate {record.name}")
            ended = await self._runtime.wait(record.id)
            rotating.cancel()
        return ended.code

    async def stop(self, record: PluginRecord) -> None:
        """Send SIGTERM, and SIGKILL after ten seconds. Idempotent."""
        with contextlib.suppress(NotFound, Conflict, TimeoutError):
            await self._runtime.kill(record.id, signal.SIGTERM)
            async with asyncio.timeout(_STOP_SECONDS):
                await self._runtime.wait(record.id)
        await self.kill(record)

    async def kill(self, record: PluginRecord) -> None:
        await self._runtime.delete(record.id)

    async def erase(self, *directories: Path) -> None:
        """Remove a stopped plugin's directories, but never the contents of mounts in them."""
        for directory in directories:
            await run_in_dedicated_thread(partial(_erase, directory, directory))

    async def erase_data(self, layout: Layout) -> None:
        """Like `erase`, for only the volume data that a plugin keeps on this host."""
        await run_in_dedicated_thread(partial(_erase, layout.state, layout.propagated))

    def _bundle(self, record: PluginRecord, spec: Mapping[str, Any]) -> Bundle:
        layout = Layout(self.settings, record)
        return Bundle(
            id=record.id,
            directory=layout.bundle,
            logs=layout.state,
            spec=spec,
            remote_mounts=(f"a directory for plugin {record.name}",),
        )

    async def _last_output(self, record: PluginRecord) -> str:
        ended = asyncio.Event()
        ended.set()
        reading = self._logs.lines(self.settings.state / record.id, LogQuery(tail=3), ended)
        async with contextlib.aclosing(reading) as lines:
            output = b"".join([line.data async for line in lines])
        return f": {one_line(output.decode(errors='replace'))}" if output else ""


def _prepare(layout: Layout, layers: Sequence[Path]) -> dict[str, Any]:
    layout.run.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in (layout.socket.parent, layout.fifos, layout.propagated):
        directory.mkdir(exist_ok=True)
    layout.socket.unlink(missing_ok=True)
    rootfs.mount(layout.overlay, layers)
    mount_calls.share(layout.propagated.resolve())
    return layout.oci_config()


def _erase(directory: Path, part: Path) -> None:
    """Detach all mounts below a directory, and then delete this part of it."""
    # Detach the outermost first, which also detaches inner ones: a path through them might
    # hang.
    while mounted := mount_points_below(directory.resolve()):
        mount_calls.make_private(min(mounted))
        libc.detach_mount(min(mounted))
    remove_tree(part)
