"""A local unix socket whose connections lead to a remote host, with half-close."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from shoal.common.background import TaskOwner

CHUNK = 1 << 16


class RemoteConnection(NamedTuple):
    """A connection to the host's socket. `read` returns b"" at its end."""

    read: Callable[[], Awaitable[bytes]]
    write: Callable[[bytes], Awaitable[None]]
    write_eof: Callable[[], None]


Dial = Callable[[], AbstractAsyncContextManager[RemoteConnection]]


@asynccontextmanager
async def relay(path: Path, dial: Dial) -> AsyncIterator[None]:
    """Listen at `path`, which must be in a private directory, and dial for each client."""
    async with _Connections(dial) as connections:
        server = await asyncio.start_unix_server(connections.accept, path)
        with contextlib.closing(server):
            yield


class _Connections(TaskOwner):
    def __init__(self, dial: Dial) -> None:
        super().__init__()
        self._dial = dial

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._start_task(self._serve(reader, writer), "relayed connection")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with self._dial() as remote, asyncio.TaskGroup() as group:
                sending = group.create_task(_send(reader, remote), name="relayed input")
                while data := await remote.read():
                    writer.write(data)
                    await writer.drain()
                sending.cancel()
        except* OSError:
            writer.transport.abort()  # the client reports the lost connection
        finally:
            writer.close()


async def _send(reader: asyncio.StreamReader, remote: RemoteConnection) -> None:
    with contextlib.suppress(OSError):  # a host that stops reading may still answer
        try:
            while data := await reader.read(CHUNK):
                await remote.write(data)
        finally:
            remote.write_eof()
