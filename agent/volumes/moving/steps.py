"""Runs a step of `program` between two streams, and syncs what it has written."""

import asyncio
import errno
import os
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from agent.volumes.moving import program
from agent.volumes.moving.messages import PassFailed
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.copy_watch import watching_writeback
from shoal.common.linux import libc
from shoal.common.linux.background_work import Rank, ranked_program
from shoal.common.linux.libc import sync_file_system_of
from shoal.model.errors import Unavailable

_PROGRAM = (sys.executable, "-P", "-m", program.__name__)
_BUFFER_BYTES, _ERROR_BYTES = 1 << 20, 4000


@asynccontextmanager
async def running_step(
    step: str, directory: Path, boot_id: str, source: AsyncIterable[bytes], rank: Rank
) -> AsyncIterator[asyncio.StreamReader]:
    """Yield the step's output, which the block must read to its end.

    Raises:
        PassFailed: another pass would fail, too.
        Unavailable: the pass was interrupted.
    """
    # Buffer errors in memory, because the disk may be full.
    with os.fdopen(libc.memfd_create("move"), "rb") as errors:
        async with (
            ranked_program(rank) as ranked,
            child_process(
                *(*ranked.launcher, *_PROGRAM, step, str(directory), boot_id),
                stdin=PIPE,
                stdout=PIPE,
                stderr=errors,
                limit=_BUFFER_BYTES,
                pipesize=_BUFFER_BYTES,
            ) as process,
        ):
            assert process.stdin and process.stdout  # noqa: S101, PT018 - they were asked for
            async with alongside(_feed(source, process.stdin)):
                yield process.stdout
                status = await process.wait()
        said = os.pread(errors.fileno(), _ERROR_BYTES, 0).decode(errors="replace").strip()
    if status == program.FAILED:
        raise PassFailed(said)
    if status:
        raise Unavailable(said.rpartition("\n")[2] or "the program that copies was killed")


@asynccontextmanager
async def synced_afterwards(directory: Path) -> AsyncIterator[None]:
    """Write a partial copy to disk after the block, and raise `PassFailed` if a write is lost.

    The kernel reports that only once, so the next pass would trust the copy's inventory.
    """
    descriptor = await asyncio.to_thread(os.open, directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield
        try:
            with watching_writeback():
                await asyncio.to_thread(sync_file_system_of, descriptor, directory)
        except OSError as error:
            reason = os.strerror(error.errno or errno.EIO)
            raise PassFailed(f"the new node's disk has lost a write: {reason}") from error
    finally:
        os.close(descriptor)


async def _feed(source: AsyncIterable[bytes], pipe: asyncio.StreamWriter) -> None:
    with closing(pipe), suppress(ConnectionError):  # the program reports why it has ended
        async for chunk in source:
            if pipe.is_closing():
                return
            pipe.write(chunk)
            await pipe.drain()
