"""The files of one task's container, through a manager."""

import base64
import posixpath
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import PurePosixPath

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.cp.paths import Destination, Kind, Place
from shoal.common.error_text import escaped
from shoal.model.api.routes.docker_routes import ARCHIVE_GET, CONTAINER_INSPECT
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound
from shoal.model.formats.go_file_mode import DIRECTORY
from shoal.model.volumes.copy_progress import CONTENT_SIZE

_OF_THE_KERNEL = {"/dev": "tmpfs", "/proc": "proc", "/sys": "sysfs"}
TEMPORARY = "temporary"
"""The type of a volume that only the task of a copy has."""
_MISSED = (*_OF_THE_KERNEL.values(), TEMPORARY)


class _Stat(msgspec.Struct, frozen=True, rename="camel"):
    mode: int
    link_target: str = ""


class _Mount(msgspec.Struct, frozen=True, rename="pascal"):
    type: str
    destination: str
    name: str = ""


class _Requested(msgspec.Struct, frozen=True, rename="pascal"):
    source: str = ""


class _HostConfig(msgspec.Struct, frozen=True, rename="pascal"):
    tmpfs: dict[str, str] | None = None
    mounts: list[_Requested] | None = None


class _Container(msgspec.Struct, frozen=True, rename="pascal"):
    mounts: list[_Mount]
    host_config: _HostConfig


class TaskFiles:
    """Reads and writes archives, and resolves paths as the container does.

    Attributes:
        has_begun: a part of an archive was passed on, so the copy cannot begin again.
    """

    _misses_new_volumes = False

    def __init__(self, client: Client, container: str) -> None:
        self._client, self._container = client, container
        self.has_begun = False
        self._archive = ARCHIVE_GET.path(id=container)
        self._stats: dict[str, _Stat | None] = {}

    @asynccontextmanager
    async def read(self, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        async with self._client.stream("GET", self._archive, query={"path": path}) as chunks:
            self.has_begun = True
            yield chunks

    async def content_size(self, path: str) -> int | None:
        """Return the bytes in the files at and below a path, if the node can tell."""
        try:
            headers = await self._client.head(self._archive, query={"path": path, "size": "1"})
        except ClusterError:  # the copy itself reports what matters
            return None
        return int(headers[CONTENT_SIZE.lower()])

    async def write(
        self, directory: str, archive: AsyncIterable[bytes], *, same_owner: bool = False
    ) -> None:
        """Unpack an archive in a directory.

        Existing files keep their owners. With `same_owner`, all get those in the archive.
        """
        flags = dict.fromkeys(("noOverwriteDirNonDir", "inPlace"), "1")
        query = {"path": directory, "copyUIDGID": str(int(not same_owner)), **flags}
        await self._client.send("PUT", self._archive, body=archive, query=query)

    async def resolve(self, written: str) -> Destination:
        """Follow all symlinks of a path, whose parent must exist."""
        found, is_complete = await self._follow(written)
        if not is_complete:
            await self.mount_type(found.path)
            raise NotFound(f"there is no directory {escaped(found.path)}")
        return found

    async def _follow(self, written: str) -> tuple[Destination, bool]:
        """Resolve a path as far as it exists, and tell whether its parent was reached."""
        path = "/"
        kind: Kind = "directory"
        for part in filter(None, posixpath.normpath(f"/{written}").split("/")):
            if kind != "directory":
                return Destination(written, path, kind), False
            found = await self._stat(path := posixpath.join(path, part))
            if found and found.link_target:
                found = await self._stat(path := found.link_target)
            kind = "missing"
            if found:
                kind = "directory" if found.mode & DIRECTORY else "file"
        return Destination(written, path, kind), True

    async def _stat(self, path: str) -> _Stat | None:
        if path not in self._stats:
            self._stats[path] = await self._ask_stat(path)
        return self._stats[path]

    async def _ask_stat(self, path: str) -> _Stat | None:
        try:
            headers = await self._client.head(self._archive, query={"path": path})
        except NotFound:
            return None
        except ClusterError:
            async with self.read(path):  # it fails too, and its response has the reason
                raise
        encoded = headers["x-docker-container-path-stat"]
        return msgspec.json.decode(base64.b64decode(encoded), type=_Stat)

    async def _mounts(self) -> dict[str, str]:
        """Return the types of the mounts by resolved path: `/var/run` is often a symlink."""
        shown = await self._client.get(CONTAINER_INSPECT.path(id=self._container), _Container)
        declared = dict.fromkeys(shown.host_config.tmpfs or (), "tmpfs")
        named = {mount.source for mount in shown.host_config.mounts or ()}
        for mount in shown.mounts:
            is_new = mount.type == "volume" and mount.name not in named
            is_missed = is_new and self._misses_new_volumes
            declared[mount.destination] = TEMPORARY if is_missed else mount.type
        mounts = dict(_OF_THE_KERNEL)
        for point, kind in declared.items():
            # A volume itself is not asked: its file server may be down.
            parent, name = (point, "") if kind == "tmpfs" else posixpath.split(point)
            found, is_complete = await self._follow(parent)
            mounts[Place(found.path, name).path if is_complete else point] = kind
        return mounts

    async def _innermost_mount(self, path: str) -> tuple[str, str]:
        """Return the point and the type of a resolved path's mount; empty if it has none."""
        mounts = await self._mounts()
        point = max(filter(PurePosixPath(path).is_relative_to, mounts), key=len, default="")
        return point, mounts.get(point, "")

    async def mount_type(self, path: str) -> str:
        """Return the type of a resolved path's mount, or "". Refuse one that a copy misses."""
        point, kind = await self._innermost_mount(path)
        if kind in _MISSED:
            raise FailedPrecondition(
                f"{_unreachable(point, kind)}: use another path, or `shoal exec` with cat"
                " or tar"
            )
        return kind

    async def missed_below(self, path: str) -> dict[str, str]:
        """Describe the mounts in a resolved directory that a copy misses, by relative path."""
        return {
            posixpath.relpath(point, path): _unreachable(point, kind)
            for point, kind in (await self._mounts()).items()
            if kind in _MISSED and PurePosixPath(point).is_relative_to(path)
        }


def _unreachable(point: str, kind: str) -> str:
    return f"{escaped(point)} is a {kind} mount, which a copy cannot reach"
