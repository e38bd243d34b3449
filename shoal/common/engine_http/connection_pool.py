"""A pool of kept connections to an API server on a unix socket of this host: the manager.

A response is passed on as it arrives, as fast as the receiver takes it, and the connection is
used again. The server may restart at any time. A request that it has not read is repeated on a
new connection, and so are GET and HEAD; for any other the caller is told that the outcome is
unknown.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Protocol, TypeVar

from typing_extensions import override

from shoal.common.engine_http.response_framing import ResponseFraming, ResponseHead
from shoal.common.linux.process_memory import limit_read_size
from shoal.model.errors import Unavailable

NO_ANSWER = "the manager of this host does not answer; try again in a moment"
OUTCOME_UNKNOWN = (
    "the manager of this host ended before it answered, and the change may have happened;"
    " look at the object before asking again"
)
START_SECONDS = 5.0
_RETRY_SECONDS = 0.05
_MAX_IDLE = 32
_MAX_ATOMIC_WRITE = 32 << 10
"""A request up to this size goes through a unix socket as a whole: it is read or not."""

T = TypeVar("T")


class ResponseSink(Protocol):
    """Receives the bytes of a response."""

    def take(self, data: bytes) -> bool:
        """Take the next bytes; return False if `room` must be awaited before more."""
        ...

    async def room(self) -> None:
        """Wait until there is room for more bytes."""
        ...


class CollectedResponse:
    """Keeps a whole small response in memory."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def take(self, data: bytes) -> bool:
        self._pieces.append(data)
        return True

    async def room(self) -> None:
        return

    def body(self, head: ResponseHead) -> bytes:
        """Return the body of a response that is not chunked."""
        return b"".join(self._pieces)[len(head.raw) :]


class ConnectionPool:
    """Connections to the server that listens on a unix socket."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._idle: list[_Connection] = []
        self._may_wait = True

    def stop_waiting(self) -> None:
        """Fail requests that wait for the server to start, now and later."""
        self._may_wait = False

    async def ask(self, method: str, request: bytes, sink: ResponseSink) -> ResponseHead:
        """Send a request, pass its whole response to `sink`, and return the response's head.

        Raises:
            Unavailable: the server did not listen for some seconds, or it ended and the outcome
                of the request is unknown.
            ConnectionResetError: the response ended before it was complete.
        """
        may_repeat = method in ("GET", "HEAD")
        loop = asyncio.get_running_loop()
        deadline = loop.time() + START_SECONDS
        while True:
            is_new = not self._idle
            connection = await self._open() if is_new else self._idle.pop()
            framing = ResponseFraming(of_head_request=method == "HEAD")
            try:
                await connection.ask(request, framing, sink)
            finally:
                self._keep_or_close(connection, framing)
            if framing.ended and framing.head is not None:
                return framing.head
            if connection.response_started:
                raise ConnectionResetError("the answer broke off")
            if not connection.was_left_unread(request):
                if not may_repeat:
                    raise Unavailable(OUTCOME_UNKNOWN)
                may_repeat = False
            if is_new:  # the server closed a new connection: it may be starting or stopping
                if loop.time() >= deadline:
                    raise Unavailable(NO_ANSWER, retry_after=1)
                await asyncio.sleep(_RETRY_SECONDS)

    async def _open(self) -> "_Connection":
        loop = asyncio.get_running_loop()

        async def connect() -> _Connection:
            made = _Connection(self._idle)
            try:
                await loop.create_unix_connection(lambda: made, str(self._path))
            except OSError as error:
                if self._may_wait:
                    raise
                raise Unavailable(NO_ANSWER, retry_after=1) from error
            return made

        return await connect_with_retries(connect)

    def _keep_or_close(self, connection: "_Connection", framing: ResponseFraming) -> None:
        kept = framing.ended and framing.head is not None and framing.head.keeps_connection
        if kept and not connection.is_lost and len(self._idle) < _MAX_IDLE:
            self._idle.append(connection)
        else:
            connection.close()


async def connect_with_retries(connect: Callable[[], Awaitable[T]]) -> T:
    """Connect to a server that may be starting; wait for it up to `START_SECONDS`."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + START_SECONDS
    while True:
        try:
            return await connect()
        except OSError as error:
            if loop.time() >= deadline:
                raise Unavailable(NO_ANSWER, retry_after=1) from error
        await asyncio.sleep(_RETRY_SECONDS)


class _Connection(asyncio.Protocol):
    """One connection, with one request at a time.

    Attributes:
        is_lost: the connection has ended.
        response_started: the server has begun to respond to the last request.
    """

    def __init__(self, idle: "list[_Connection]") -> None:
        self._idle = idle
        self._transport: asyncio.Transport | None = None
        self._error: Exception | None = None
        self._framing: ResponseFraming | None = None
        self._sink: ResponseSink | None = None
        self._waiter: asyncio.Future[None] | None = None
        self.is_lost = self.response_started = self._request_sent = False

    async def ask(self, request: bytes, framing: ResponseFraming, sink: ResponseSink) -> None:
        """Send a request; return when its response or the connection has ended."""
        transport = self._transport
        self.response_started = self._request_sent = False
        if transport is None or transport.is_closing():
            return
        loop = asyncio.get_running_loop()
        self._framing, self._sink, self._request_sent = framing, sink, True
        try:
            self._waiter = loop.create_future()
            transport.write(request)
            await self._waiter
            while not (framing.ended or self.is_lost):
                await sink.room()
                self._waiter = loop.create_future()
                transport.resume_reading()
                await self._waiter
        finally:
            self._framing = self._sink = None

    def was_left_unread(self, request: bytes) -> bool:
        """Whether the server ended without reading the request.

        The kernel then reports a connection error; after a request that was read it reports a
        normal end of the stream.
        """
        refused = isinstance(self._error, ConnectionError) and len(request) <= _MAX_ATOMIC_WRITE
        return refused or not self._request_sent

    def close(self) -> None:
        """Close the connection at once, without sending what is buffered."""
        if self._transport is not None:
            self._transport.abort()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)  # noqa: S101 - for the type checker
        self._transport = transport
        limit_read_size(transport)

    @override
    def data_received(self, data: bytes) -> None:
        framing, sink = self._framing, self._sink
        if framing is None or sink is None or self._transport is None:
            self.close()  # data without a request
            return
        self.response_started = True
        try:
            framing.feed(data)
        except ValueError:
            self.close()
            return
        has_room = sink.take(data)
        if framing.ended:
            self._wake()
        elif not has_room:
            self._transport.pause_reading()
            self._wake()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost, self._error = True, exc
        if self in self._idle:
            self._idle.remove(self)
        if self._framing is not None and self._framing.ends_with_connection and exc is None:
            self._framing.ended = True
        self._wake()
