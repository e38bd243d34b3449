"""`/shoal/host-paths`: reports the state of bind mount sources on this host."""

import asyncio
import os
import stat
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from aiohttp import web

from agent.plugins.host import HostPlugins
from agent.plugins.remote_mounts import RemoteMounts
from agent.plugins.shares import BoundPath, ShareNotMounted
from shoal.common.aio.concurrent import run_by_key
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.linux.mountinfo import filesystem_at, mounts
from shoal.model.api.node_checks.host_paths import MAX_PATHS, PathKind, PathState
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.volumes.local_volumes import is_network_filesystem

_SECONDS = 6.0
"""Timeout for checking one path; shorter than the manager's request timeout."""


class HostPathHandlers:
    """Handler that reports whether host paths exist, and their file type."""

    def __init__(self, plugins: HostPlugins) -> None:
        self._plugins = plugins

    @handles(shoal_routes.HOST_PATHS)
    async def states(self, call: Call) -> web.StreamResponse:
        return call.json(await path_states(self._plugins, call.texts("path")))


async def path_states(plugins: HostPlugins, paths: Sequence[str]) -> dict[str, PathState]:
    """Return the state of each path on this host."""
    if len(paths) > MAX_PATHS or any(path[:1] != "/" or "\0" in path for path in paths):
        raise InvalidArgument(f"path: give at most {MAX_PATHS} absolute paths", field="path")
    remote = await plugins.remote_mounts()
    return await run_by_key((path, _state(plugins, remote, path)) for path in paths)


async def _state(plugins: HostPlugins, remote: RemoteMounts, path: str) -> PathState:
    """Inspect a path; on a remote mount, only test existence, in a subprocess."""
    try:
        async with asyncio.timeout(_SECONDS):
            await plugins.shares.check([BoundPath(path)])
            if not await run_in_dedicated_thread(partial(remote.hold, path)):
                return await run_in_dedicated_thread(partial(local_path_state, Path(path)))
            exists = await plugins.children.exists(path)
            await plugins.shares.remember([path])
            return PathState(
                kind=PathKind.DIRECTORY if exists else PathKind.MISSING,
                is_on_network=await run_in_dedicated_thread(
                    lambda: is_network_filesystem(filesystem_at(remote.resolve(path), mounts()))
                ),
            )
    except ShareNotMounted as lack:  # the plan must not take the path for a local one
        return PathState(
            kind=PathKind.DIRECTORY,
            is_on_network=lack.share.is_on_network,
            missing_share=str(lack.share.point),
        )
    except TimeoutError, Unavailable:
        return PathState(kind=PathKind.UNKNOWN, error="its file system does not respond")
    except OSError as error:
        return PathState(kind=PathKind.UNKNOWN, error=error.strerror or str(error))


def local_path_state(path: Path) -> PathState:
    """Inspect a path outside remote mounts. Blocking."""
    try:
        mode = path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return PathState(kind=PathKind.MISSING, error=_why_not_creatable(path))
    if stat.S_ISDIR(mode):
        with os.scandir(path) as entries:
            is_empty = all(entry.name == "lost+found" for entry in entries)
        return PathState(kind=PathKind.EMPTY_DIRECTORY if is_empty else PathKind.DIRECTORY)
    if stat.S_ISREG(mode):
        return PathState(kind=PathKind.FILE)
    is_device = stat.S_ISCHR(mode) or stat.S_ISBLK(mode)
    return PathState(kind=PathKind.DEVICE if is_device else PathKind.SOCKET)


def _why_not_creatable(path: Path) -> str:
    nearest = next(parent for parent in (path, *path.parents) if os.path.lexists(parent))
    if not nearest.exists():
        return f"{nearest} is a broken symbolic link"
    if not nearest.is_dir():
        return f"{nearest} is not a directory"
    is_virtual = filesystem_at(nearest.resolve(), mounts()) in ("proc", "sysfs")
    if is_virtual or os.statvfs(nearest).f_flag & os.ST_RDONLY:
        return f"{nearest} is read-only"
    return ""
