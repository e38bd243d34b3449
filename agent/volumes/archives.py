"""Packs and unpacks the files of a volume, as a gzipped tar.

GNU tar is used, since a database needs more than `docker cp` preserves: sparse files, ACLs, and
the owner and mode of the directory itself. gzip's checksum detects a truncated archive.
"""

import asyncio
import os
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from agent.disk import renames
from shoal.common.aio.child_processes import child_process
from shoal.common.linux.libc import sync_file_system
from shoal.model.errors import FailedPrecondition

_TAR = ("tar", "--file=-", "--use-compress-program=gzip -1", "--warning=none")
_KEPT = ("--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*")
_FILES_CHANGED = 1


async def pack(directory: Path, write: Callable[[bytes], Awaitable[None]]) -> None:
    """Write the archive of a directory, whose files may change meanwhile."""
    words = ("--create", "--format=pax", "--sparse", ".")
    async with _tar(directory, words, (0, _FILES_CHANGED)) as tar:
        assert tar.stdout is not None  # noqa: S101 - it was asked for
        while chunk := await tar.stdout.read(1 << 18):
            await write(chunk)


async def unpack(archive: AsyncIterable[bytes], directory: Path) -> None:
    """Extract an archive and sync; the directory must be empty, or files could escape."""
    async with _tar(directory, ("--extract", "--same-permissions"), (0,)) as tar:
        assert tar.stdin is not None  # noqa: S101 - it was asked for
        # If tar fails, drain the input: the sender reads the error only after sending
        # everything.
        async for chunk in archive:
            if not tar.stdin.is_closing():
                tar.stdin.write(chunk)
                with suppress(ConnectionError):
                    await tar.stdin.drain()
    await asyncio.to_thread(sync_file_system, directory)


@asynccontextmanager
async def _tar(
    directory: Path, words: tuple[str, ...], good: tuple[int, ...]
) -> AsyncIterator[Process]:
    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C.UTF-8"}
    # Buffer errors in memory, because the disk may be full.
    with os.fdopen(os.memfd_create("tar"), "rb") as errors:
        async with child_process(
            *_TAR,
            *_KEPT,
            f"--directory={directory}",  # with `cwd`, the agent would wait for a stalled volume
            *words,
            env=environment,
            stdin=PIPE,
            stdout=PIPE,
            stderr=errors,
        ) as tar:
            assert tar.stdin is not None  # noqa: S101 - it was asked for
            with closing(tar.stdin):
                yield tar
            if await tar.wait() not in good:
                said = os.pread(errors.fileno(), 1000, 0).decode(errors="replace").strip()
                raise FailedPrecondition("; ".join(said.splitlines()[:2]) or "tar was killed")


def exchange(staged: Path, volume: Path) -> None:
    """Swap two directories atomically: a crash leaves the old files or the new ones."""
    try:
        renames.exchange(staged, volume)
    except OSError as error:
        raise FailedPrecondition(f"cannot write {volume}: {error.strerror}") from error
