"""The calls of Docker's volume plugin protocol, without retries."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec

from agent.plugins.client import LONG_SECONDS, Answer, InvalidAnswer, Plugin, Refused, one_line

_MAX_PATH_LENGTH = 4096
_MAX_VOLUMES = 20_000
_TURN_SECONDS, _SETTLE_SECONDS = 5.0, 0.1
_RCLONE = ("rclone", "docker-volume-rclone")
_WRITE_BACK = "vfs-write-back"


def with_defaults(plugin: str, options: Mapping[str, str]) -> Mapping[str, str]:
    """Make rclone upload a cached file when it is closed, not five seconds later.

    Its Unmount drops uploads that have not started, and no call flushes or reports them.
    """
    is_rclone = plugin.rpartition("/")[2].partition(":")[0] in _RCLONE
    if not is_rclone or any(
        key.lstrip("-").replace("_", "-") == _WRITE_BACK for key in options
    ):
        return options
    return {**options, _WRITE_BACK: "0s"}


class RemoteVolume(msgspec.Struct, frozen=True, rename="pascal"):
    """A volume as its plugin describes it."""

    name: str = ""
    mountpoint: str = ""
    created_at: str = ""
    status: Mapping[str, Any] = {}


class _Capabilities(msgspec.Struct, frozen=True, rename="pascal"):
    scope: str = ""


class _Answer(Answer, frozen=True):
    mountpoint: str = ""
    volume: RemoteVolume | None = None
    volumes: tuple[RemoteVolume, ...] = ()
    capabilities: _Capabilities = _Capabilities()


class VolumeDriver:
    """An activated volume plugin. Paths are as the plugin sees them."""

    def __init__(self, plugin: Plugin, mounting: asyncio.Lock) -> None:
        self._mounting = mounting
        self.plugin = plugin

    async def create(self, name: str, options: Mapping[str, str]) -> None:
        request = {"Name": name, "Opts": with_defaults(self.plugin.name, options)}
        await self.plugin.call("VolumeDriver.Create", request, Answer, LONG_SECONDS)

    async def remove(self, name: str) -> None:
        await self._call("Remove", Name=name)

    async def mount(self, name: str, mount_id: str) -> str:
        request = {"Name": name, "ID": mount_id}
        async with self._turn(0.0):
            answer = await self.plugin.call(
                "VolumeDriver.Mount", request, _Answer, LONG_SECONDS
            )
        path = answer.mountpoint
        is_valid = path.startswith("/") and path.isprintable() and len(path) < _MAX_PATH_LENGTH
        if not is_valid or not path.strip("/.") or ".." in path.split("/"):
            raise InvalidAnswer(
                f"plugin {self.plugin.name}: VolumeDriver.Mount: the mount point"
                f" {one_line(path)!r} of volume {name} is not an absolute path below /"
            )
        return path

    async def unmount(self, name: str, mount_id: str) -> None:
        async with self._turn(_SETTLE_SECONDS):
            await self._call("Unmount", Name=name, ID=mount_id)

    async def path(self, name: str) -> str:
        """Return where a volume is mounted; "" if the plugin does not report it."""
        try:
            return (await self._call("Path", Name=name)).mountpoint
        except Refused:
            return ""

    async def get(self, name: str) -> RemoteVolume | None:
        """Return a volume; None if it is missing or the plugin reports an error."""
        try:
            found = (await self._call("Get", Name=name)).volume
        except InvalidAnswer:
            raise
        except Refused:
            return None
        return found if found is not None and found.name == name else None

    async def volumes(self) -> tuple[RemoteVolume, ...]:
        found = (await self._call("List")).volumes
        if len(found) > _MAX_VOLUMES:
            raise InvalidAnswer(
                f"plugin {self.plugin.name}: VolumeDriver.List: over {_MAX_VOLUMES} volumes"
            )
        return found

    async def scope(self) -> str:
        """Return `global` or `local`; plugins need not implement the call."""
        try:
            scope = (await self._call("Capabilities")).capabilities.scope
        except Refused:
            return "local"
        return "global" if scope.lower() == "global" else "local"

    @asynccontextmanager
    async def _turn(self, pause: float) -> AsyncIterator[None]:
        """Serialize a plugin's Mounts and Unmounts, unless one of them is slow.

        Debian's rclone 1.60 deadlocks if one arrives during an Unmount or right after it.
        """
        has_turn = False
        with suppress(TimeoutError):
            async with asyncio.timeout(_TURN_SECONDS):
                has_turn = await self._mounting.acquire()
        try:
            yield
        finally:
            if has_turn:
                asyncio.get_running_loop().call_later(pause, self._mounting.release)

    async def _call(self, method: str, **request: str) -> _Answer:
        return await self.plugin.call(f"VolumeDriver.{method}", request, _Answer)
