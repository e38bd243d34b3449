"""Connections to the Unix sockets of a volume's processes."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from agent.replication.data_path import DataPathError
from shoal.common.aio.unix_connections import open_unix_streams

_LONGEST_LINE = 1 << 20


@asynccontextmanager
async def connected(
    socket: Path, subject: str
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect for the duration of the block. A lost connection raises `DataPathError`."""
    try:
        directory = os.open(socket.parent, os.O_PATH)  # a socket's path has at most 107 bytes
        try:
            reader, writer = await open_unix_streams(
                f"/proc/self/fd/{directory}/{socket.name}", limit=_LONGEST_LINE
            )
        finally:
            os.close(directory)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()
    except (OSError, EOFError) as error:
        raise DataPathError(f"{subject} has ended") from error
