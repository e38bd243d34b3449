"""Syncs, restarts and runs commands in a replica's container, through a manager."""

import asyncio
import io
import posixpath
import tarfile
from collections import deque
from collections.abc import Callable
from itertools import batched

from msgspec import Struct

from shoal.cli.client.api import Client
from shoal.cli.watch.rules import Command, Rule
from shoal.cli.watch.snapshots import Changes
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.errors import NotFound

_ARCHIVE_SIZE = 16 << 20
_PATHS_AT_ONCE = 200


class _Created(Struct, frozen=True, rename="pascal"):
    id: str


class _Ended(Struct, frozen=True, rename="pascal"):
    exit_code: int | None = None


class Container:
    """A running container. Command output goes to `say`."""

    def __init__(self, client: Client, container_id: str, say: Callable[[str], None]) -> None:
        self._client = client
        self._path = f"/containers/{container_id}"
        self._say = say

    async def sync(self, rule: Rule, changes: Changes) -> None:
        """Write and remove files. Removal comes last: it fails in images without `rm`."""
        waiting = deque(changes.written)
        if waiting:
            parents = [posixpath.dirname(rule.in_container(path)) for path in waiting]
            directory = await self._nearest_directory(posixpath.commonpath(parents))
            while waiting:
                archive = await asyncio.to_thread(_pack, rule, waiting, directory)
                query = {"path": directory, "copyUIDGID": "1", "inPlace": "1"}
                await self._client.send(
                    "PUT", f"{self._path}/archive", body=archive, query=query
                )
        written = set(changes.written)
        removed = [rule.in_container(path) for path in changes.removed if path not in written]
        for paths in batched(removed, _PATHS_AT_ONCE, strict=False):
            await self.run(Command(command=("rm", "-rf", *paths), user="0"))

    async def restart(self) -> None:
        """Restart the container. It stays the same task, and keeps its files."""
        await self._client.send("POST", f"{self._path}/restart")

    async def run(self, command: Command) -> None:
        """Run a command in the container; print a failure instead of raising it."""
        config = {
            "Cmd": command.command,
            "Env": [f"{name}={value}" for name, value in command.environment.items()],
            "User": command.user,
            "Privileged": command.privileged,
            "WorkingDir": command.working_dir,
            "AttachStdout": True,
            "AttachStderr": True,
        }
        created = await self._client.call("POST", f"{self._path}/exec", _Created, body=config)
        path, frames = f"/exec/{created.id}", LineSplitter(terminal=False)
        async with self._client.stream("POST", f"{path}/start", body={}) as chunks:
            async for chunk in chunks:
                for _, data in frames.feed(chunk):
                    for line in data.decode(errors="replace").splitlines():
                        self._say(line)
        code = (await self._client.get(f"{path}/json", _Ended)).exit_code
        if code != 0:
            self._say(f"{command.command[0]} exited with code {code}")

    async def _nearest_directory(self, path: str) -> str:
        """Return the deepest existing ancestor of `path`, as `/` may be read-only."""
        while path != "/":
            try:
                await self._client.send("HEAD", f"{self._path}/archive", query={"path": path})
            except NotFound:
                path = posixpath.dirname(path)
            else:
                break
        return path


def _pack(rule: Rule, waiting: deque[str], directory: str) -> bytes:
    """Pop paths from `waiting` into a tar archive, up to a size limit."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        while waiting and content.tell() < _ARCHIVE_SIZE:
            path = waiting.popleft()
            name = posixpath.relpath(rule.in_container(path), directory)
            try:
                archive.add(rule.path.resolve() / path, name, recursive=False, filter=_as_root)
            except FileNotFoundError:  # the next snapshot records the removal
                continue
    return content.getvalue()


def _as_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member
