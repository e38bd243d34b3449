"""Backup files in a directory; only their owner can read them."""

import asyncio
import errno
import itertools
import os
import sys
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.backup.directory_program import DirectoryFiles
from shoal.common.backup.storage_full import StorageFull
from shoal.common.linux.disk_space import is_full
from shoal.common.random_values import new_hex_id
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.units import format_size

PARTIAL = ".partial"
"""The suffix of a file that is being written."""
_CHUNK_BYTES = 1 << 20
_UNCHECKED_BYTES = 32 << 20
"""A file other than a repository's data may take this much of a full disk. Pruning needs locks
and indexes, and the cluster's own backup is small."""
_SLOWEST_BYTES_PER_SECOND = 100_000
"""A share may upload a whole file only when it is flushed."""
_CLOSE_SECONDS = 2.0


class Calls(Protocol):
    """Runs the methods of one `DirectoryFiles` outside of the event loop."""

    async def call(self, method: str, *arguments: object, extra_seconds: float = 0) -> Any:
        """`extra_seconds` is added to the time limit, if there is one."""
        ...


class _InThreads:
    """Implements `Calls` without a time limit, for commands: they can also read a pipe."""

    def __init__(self) -> None:
        self._files = DirectoryFiles()

    async def call(self, method: str, *arguments: object, extra_seconds: float = 0) -> Any:
        del extra_seconds
        work = partial(getattr(self._files, method), *arguments)
        return await uninterrupted(run_in_dedicated_thread(work))


class Directory:
    """Implements `Storage`. The directory is created with the first file."""

    def __init__(self, path: Path, calls: Calls | None = None) -> None:
        self._path = path
        self._call = (calls or _InThreads()).call
        self._handles = itertools.count()

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        path, size = self._path / name, 0
        unfinished = path.parent / f".{new_hex_id()[:12]}{PARTIAL}"
        async with self._file("write", path) as file:
            if not await self._call("create", file, str(unfinished), str(path)):
                raise FailedPrecondition(
                    f"{path} is a directory, link or device: name a regular file"
                )
            check_at = 0 if path.match("data/??/*") else _UNCHECKED_BYTES
            async for chunk in content:
                if size >= check_at:
                    await self._check_room(file, len(chunk))
                    check_at = size + _CHUNK_BYTES
                await self._call("write", file, chunk)
                size += len(chunk)
            seconds = size / _SLOWEST_BYTES_PER_SECOND
            await self._call("finish", file, str(path), extra_seconds=seconds)

    async def _check_room(self, file: int, size: int) -> None:
        free, total = await self._call("room", file)
        if total and is_full(free - max(size, _CHUNK_BYTES), total):
            raise OSError(
                errno.ENOSPC,
                f"{os.strerror(errno.ENOSPC)}: Shoal leaves the last {format_size(free)} of"
                " that disk to others. Free some space, or choose another destination",
            )

    async def read(
        self, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes]:
        path, left = self._path / name, sys.maxsize if length is None else length
        async with self._file("read", path) as file:
            await self._call("open", file, str(path), offset)
            while left and (chunk := await self._call("read", file, min(left, _CHUNK_BYTES))):
                left -= len(chunk)
                yield chunk

    async def sizes(self, prefix: str) -> dict[str, int]:
        with _errors("list", self._path / prefix):
            return dict(await self._call("sizes", str(self._path), prefix.rstrip("/")))

    async def folders(self, folder: str) -> list[str]:
        with _errors("list", self._path / folder):
            return list(await self._call("folders", str(self._path / folder)))

    async def names(self, prefix: str) -> list[str]:
        with _errors("list", self._path):
            found = await self._call("names", str(self._path))
        return [name for name in found if name.startswith(prefix)]

    async def delete(self, name: str) -> None:
        with _errors("delete", self._path / name):
            await self._call("delete", str(self._path / name))

    async def abort_abandoned(self, prefixes: Sequence[str]) -> None:
        """A directory has no hidden uploads: `sizes` lists its `PARTIAL` files."""

    @asynccontextmanager
    async def _file(self, verb: str, path: Path) -> AsyncIterator[int]:
        """Yield the number for a file, and close that file afterwards."""
        handle = next(self._handles)
        with _errors(verb, path):
            try:
                yield handle
            finally:
                # The file is complete, or the block has its own error. A late call goes on.
                with suppress(OSError):
                    async with asyncio.timeout(_CLOSE_SECONDS):
                        await self._call("close", handle)


@contextmanager
def _errors(verb: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        kind = (
            StorageFull if error.errno in (errno.ENOSPC, errno.EDQUOT) else FailedPrecondition
        )
        raise kind(f"cannot {verb} {path}: {error.strerror}") from error
