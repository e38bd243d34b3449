"""Makes gRPC calls, connecting on demand. It never retries."""

import asyncio
import errno
from functools import cache
from pathlib import Path

from manager.store.channel.connection import CallFailed, Connection, Stream
from manager.store.channel.frames import header_block
from shoal.common.aio.stalls import AwakeTimer, awake_timeout
from shoal.common.aio.unix_connections import connect_unix

CONNECT_SECONDS = 5.0

Metadata = tuple[tuple[str, str], ...]


class Channel:
    """A channel to the server at a unix socket. Its methods raise `CallFailed`."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        # The last is the current one; those before it finish their calls.
        self._connections: list[Connection] = []
        self._connecting = asyncio.Lock()
        self._is_closed = False

    async def call(
        self, method: str, request: bytes, metadata: Metadata, seconds: float
    ) -> bytes:
        """Make a unary call, with a timeout of `seconds`."""
        connection = await self._connection()
        stream = connection.open(_headers(method, metadata), request, is_only=True)
        deadline = AwakeTimer(seconds, lambda: stream.close("no answer in time"))
        try:
            return await stream.result()
        finally:
            deadline.cancel()
            stream.close()

    async def open(self, method: str, first: bytes, metadata: Metadata) -> Stream:
        """Start a bidirectional streaming call."""
        return (await self._connection()).open(_headers(method, metadata), first, is_only=False)

    async def aclose(self) -> None:
        self._is_closed = True
        for connection in self._connections:
            connection.abort()
        for connection in self._connections:
            await connection.closed.wait()

    async def _connection(self) -> Connection:
        if self._connections and self._connections[-1].takes_calls:
            return self._connections[-1]
        # a refused connection fails immediately, and callers may retry in a loop
        await asyncio.sleep(0)
        try:
            async with awake_timeout(CONNECT_SECONDS), self._connecting:
                return await self._connect()
        except OSError as error:
            reason = f"failed to connect to {self.socket}: {error.strerror or 'no answer'}"
            raise CallFailed(reason, was_sent=False) from error

    async def _connect(self) -> Connection:
        """Return a connection that has finished its handshake, reusing one if possible."""
        if self._is_closed:
            raise CallFailed("the channel is closed", was_sent=False)
        last = self._connections[-1] if self._connections else None
        if last is None or (last.settled.is_set() and not last.takes_calls):
            loop = asyncio.get_running_loop()
            connected = await connect_unix(self.socket)
            _, last = await loop.create_unix_connection(Connection, sock=connected)
            still_open = [
                connection for connection in self._connections if not connection.closed.is_set()
            ]
            self._connections = [*still_open, last]
        await last.settled.wait()
        if not last.takes_calls:
            raise ConnectionResetError(errno.ECONNRESET, "closed before any answer")
        return last


@cache
def _headers(method: str, metadata: Metadata) -> bytes:
    return header_block(
        (
            (":method", "POST"),
            (":scheme", "http"),
            (":path", method),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *metadata,
        )
    )
