"""The files of one task's container, through a manager."""

import base64
import posixpath
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import PurePosixPath

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.cp.paths import Destination, Kind
from shoal.model.api.docker_routes import ARCHIVE_GET, CONTAINER_INSPECT
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound
from shoal.model.formats.go_file_mode import DIRECTORY

_OF_THE_KERNEL = {"/dev": "tmpfs", "/proc": "proc", "/sys": "sysfs"}


class _Stat(msgspec.Struct, frozen=True, rename="camel"):
    mode: int
    link_target: str = ""


class _Mount(msgspec.Struct, frozen=True, rename="pascal"):
    type: str
    destination: str


class _HostConfig(msgspec.Struct, frozen=True, rename="pascal"):
    tmpfs: dict[str, str] | None = None


class _Container(msgspec.Struct, frozen=True, rename="pascal"):
    mounts: list[_Mount]
    host_config: _HostConfig


class TaskFiles:
    """Reads and writes archives, and resolves paths as the container does."""

    def __init__(self, client: Client, container: str) -> None:
        self._client, self._container = client, container
        self._archive = ARCHIVE_GET.path(id=container)

    def read(self, path: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self._client.stream("GET", self._archive, query={"path": path})

    async def write(self, directory: str, archive: AsyncIterable[bytes]) -> None:
        query = {"path": directory, "copyUIDGID": "1", "noOverwriteDirNonDir": "1"}
        await self._client.send("PUT", self._archive, body=archive, query=query)

    async def resolve(self, written: str) -> Destination:
        """Follow all symlinks of a path, whose parent must exist."""
        path = "/"
        kind: Kind = "directory"
        for part in filter(None, posixpath.normpath(f"/{written}").split("/")):
            if kind != "directory":
                await self.mount_type(path)
                raise NotFound(f"there is no directory {path}")
            found = await self._stat(path := posixpath.join(path, part))
            if found and found.link_target:
                found = await self._stat(path := found.link_target)
            kind = "missing" if not found else "directory" if found.mode & DIRECTORY else "file"
        return Destination(written, path, kind)

    async def _stat(self, path: str) -> _Stat | None:
        try:
            headers = await self._client.head(self._archive, query={"path": path})
        except NotFound:
            return None
        except ClusterError:
            async with self.read(path):  # it fails too, and its response has the reason
                raise
        encoded = headers["x-docker-container-path-stat"]
        return msgspec.json.decode(base64.b64decode(encoded), type=_Stat)

    async def mount_type(self, path: str) -> str:
        """Return the type of a resolved path's mount, or "". Refuse one that a copy misses."""
        shown = await self._client.get(CONTAINER_INSPECT.path(id=self._container), _Container)
        mounts = _OF_THE_KERNEL | dict.fromkeys(shown.host_config.tmpfs or (), "tmpfs")
        mounts |= {mount.destination: mount.type for mount in shown.mounts}
        point = max(filter(PurePosixPath(path).is_relative_to, mounts), key=len, default="")
        if (kind := mounts.get(point, "")) in _OF_THE_KERNEL.values():
            raise FailedPrecondition(
                f"{point} is a {kind} mount, which a copy cannot reach: use another path, or"
                " `shoal exec` with cat or tar"
            )
        return kind
