"""Writes a tar stream to a local destination or to standard output, and shows its progress."""

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

from shoal.cli.apps.progress.copy_display import showing_copy
from shoal.cli.apps.progress.display import say
from shoal.cli.cp.local_links import local_destination
from shoal.cli.cp.paths import STREAM, Destination, Place
from shoal.cli.cp.unpacking import unpack
from shoal.common.aio.concurrent import alongside
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.copy_progress import CopyMeter


def warn_of_skipped(path: str) -> None:
    say(f"warning: {path} is not copied: it is a socket, a device or a named pipe")


def destination_of(written: str) -> Destination | None:
    """Return the local destination; None for standard output."""
    return None if written == STREAM else local_destination(written)


async def receive(
    chunks: AsyncIterator[bytes], source: str, destination: Destination | None, meter: CopyMeter
) -> Place | None:
    """Write the archive of `source`; return where its files are, if it was unpacked."""
    with showing_copy(f"Copying {source}", meter.progress):
        if destination:
            return await _unpack(chunks, source, destination, meter)
        await _print_archive(chunks, meter)
        return None


async def _print_archive(chunks: AsyncIterator[bytes], meter: CopyMeter) -> None:
    try:
        with os.fdopen(sys.stdout.fileno(), "wb", closefd=False) as output:
            async for chunk in chunks:
                output.write(chunk)
                meter.add(len(chunk))
    except BrokenPipeError:
        raise
    except OSError as error:
        raise FailedPrecondition(f"cannot write the archive: {error.strerror}") from error


async def _unpack(
    chunks: AsyncIterator[bytes], source: str, destination: Destination, meter: CopyMeter
) -> Place:
    """Unpack in a thread, which ends when its socket is closed."""
    ours, theirs = socket.socketpair()
    ours.settimeout(0)

    def write_files() -> Place:
        with theirs, theirs.makefile("rb") as stream:
            place = unpack(stream, source, destination, warn_of_skipped, meter.add)
            while stream.read(1 << 16):  # only the response's end shows that it is complete
                pass
            return place

    async def feed() -> None:
        with suppress(OSError):  # the thread has failed, and raises the reason
            async for chunk in chunks:
                await asyncio.get_running_loop().sock_sendall(ours, chunk)
            ours.shutdown(socket.SHUT_WR)

    with ours:
        async with alongside(feed()):
            return await asyncio.to_thread(write_files)
