"""Connect to a Unix socket whose backlog may be full.

The kernel then refuses with EAGAIN. asyncio takes that for a connection in progress, and
returns a socket on which the first write fails.
"""

import asyncio
import socket
from pathlib import Path

from shoal.common.aio.backoff import Backoff

_FULL_BACKLOG = Backoff(first=0.002, cap=0.1)
_LONGEST_LINE = 1 << 16


async def connect_unix(path: Path | str) -> socket.socket:
    """Return a connected stream socket. Like a blocking `connect`, it waits for the server."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(0)  # the CLI also runs on macOS, which has no SOCK_NONBLOCK
    pauses = _FULL_BACKLOG.without_jitter()
    try:
        while True:
            try:
                connection.connect(str(path))
            except BlockingIOError:
                await asyncio.sleep(next(pauses))  # no event tells that the backlog has room
            else:
                return connection
    except BaseException:
        connection.close()
        raise


async def open_unix_streams(
    path: Path | str, *, limit: int = _LONGEST_LINE
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Use instead of `asyncio.open_unix_connection(path)`."""
    return await asyncio.open_unix_connection(sock=await connect_unix(path), limit=limit)
