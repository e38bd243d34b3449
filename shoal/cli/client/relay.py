"""Relays connections from a local socket to a remote host, with half-close."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from shoal.common.aio.background import TaskOwner

CHUNK = 1 << 16


class RemoteConnection(NamedTuple):
    """A connection to the host's socket. `read` returns b"" at its end."""

    read: Callable[[], Awaitable[bytes]]
    write: Callable[[bytes], Awaitable[None]]
    write_eof: Callable[[], None]

    @classmethod
    def of(cls, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> RemoteConnection:
        async def write(data: bytes) -> None:
            writer.write(data)
            await writer.drain()

        return cls(partial(reader.read, CHUNK), write, writer.write_eof)


Dial = Callable[[], AbstractAsyncContextManager[RemoteConnection]]


@asynccontextmanager
async def relay(path: Path, dial: Dial) -> AsyncIterator[None]:
    """Listen at `path`, which must be in a private directory, and dial for each client."""
    async with _Connections(dial) as connections:
        server = await asyncio.start_unix_server(connections.accept, path)
        with contextlib.closing(server):
            yield


@asynccontextmanager
async def tcp_relay(port: int, dial: Dial) -> AsyncIterator[int]:
    """Listen on loopback and dial for each client. Yield `port`, or another if it is taken."""
    async with _Connections(dial) as connections:
        try:
            server = await asyncio.start_server(connections.accept, "127.0.0.1", port)
        except OSError:
            server = await asyncio.start_server(connections.accept, "127.0.0.1", 0)
        with contextlib.closing(server):
            yield server.sockets[0].getsockname()[1]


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
    with contextlib.suppress(OSError):  # a host that stops reading may still respond
        try:
            while data := await reader.read(CHUNK):
                await remote.write(data)
        finally:
            remote.write_eof()
