"""`Client` for a daemon on a unix socket, with keep-alive and safe retries.

The daemon may restart at any time. A request that it has not read is sent again, and GET and
HEAD are repeated once. For any other request the error says that the outcome is unknown.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import override

from shoal.common.aio.unix_connections import open_unix_streams
from shoal.common.clock import monotonic
from shoal.common.engine_http.client import Client, NoResponse, RequestUnread, Response, Streams
from shoal.common.engine_http.client_request import Header, Request
from shoal.common.engine_http.idle_connection import IdleConnection
from shoal.common.linux.process_memory import limit_read_size
from shoal.model.errors import Unavailable

LOCAL_API = "the API of this host"
LOCAL_MANAGER = "the manager of this host"
_START_SECONDS = 5.0
_RETRY_SECONDS = 0.05


class UnixClient(Client):
    """A client for the server at `path`.

    Args:
        wait_seconds: how long a request waits for the server to start.
        max_idle: how many connections stay open between requests.
    """

    def __init__(
        self,
        server: str,
        path: Path,
        headers: Callable[[], Iterable[Header]] = tuple,
        *,
        wait_seconds: float = _START_SECONDS,
        max_idle: int = 32,
    ) -> None:
        super().__init__(server, self._open, headers)
        self._path = path
        self._wait_seconds = wait_seconds
        self._max_idle = max_idle
        self._idle: list[IdleConnection] = []

    def stop_waiting(self) -> None:
        """Stop waiting for the server to start, in current and future requests."""
        self._wait_seconds = 0

    async def aclose(self) -> None:
        """Close the idle connections, and stop keeping connections alive."""
        self._max_idle = 0
        while self._idle:
            self._idle.pop().close()
        await asyncio.sleep(0)  # asyncio closes the sockets in the loop's next iteration

    @override
    async def _start(self, head: bytes, request: Request) -> Response:
        can_resend = isinstance(request.body, bytes)  # a stream can be read only once
        is_read_only = may_repeat = request.method in ("GET", "HEAD")
        began = monotonic()
        while True:
            idle = self._take_idle() if can_resend else None
            try:
                return await self._start_on(idle or await self._connect(), head, request)
            except NoResponse as error:
                was_read = not isinstance(error, RequestUnread)
                if was_read and not is_read_only:
                    raise Unavailable(
                        f"{self._server} closed the connection before it responded, and the"
                        " change may have happened; check the object before you try again"
                    ) from error
                is_late = idle is None and monotonic() >= began + self._wait_seconds
                if is_late or not can_resend or (was_read and not may_repeat):
                    raise no_answer(self._server) from error
                may_repeat &= not was_read
            if idle is None:  # the server closed a new connection: it is starting or stopping
                await asyncio.sleep(_RETRY_SECONDS)

    async def _open(self) -> Streams:
        reader, writer = await connect_with_retries(
            lambda: open_unix_streams(self._path),
            self._server,
            lambda: self._wait_seconds,
        )
        limit_read_size(writer.transport)
        return reader, writer

    def _take_idle(self) -> Streams | None:
        while self._idle:
            if (streams := self._idle.pop().resume()) is not None:
                return streams
        return None

    @override
    def _keep(self, response: Response) -> bool:
        exchange = response.exchange
        is_reusable = response.keeps_connection and exchange.is_reusable
        if not is_reusable or len(self._idle) >= self._max_idle:
            return False
        self._idle.append(IdleConnection((exchange.reader, exchange.writer)))
        return True


class NoAnswer(Unavailable):
    """The server does not listen, or closes each connection."""


def no_answer(server: str) -> NoAnswer:
    """Return the error for a server that is down."""
    return NoAnswer(f"{server} does not respond; try again in a moment", retry_after=1)


async def connect_with_retries[T](
    connect: Callable[[], Awaitable[T]],
    server: str = LOCAL_API,
    wait_seconds: Callable[[], float] = lambda: _START_SECONDS,
) -> T:
    """Connect to a server that may be starting; retry for `wait_seconds()`."""
    began = monotonic()
    while True:
        try:
            return await connect()
        except OSError as error:
            if monotonic() >= began + wait_seconds():
                raise no_answer(server) from error
        await asyncio.sleep(_RETRY_SECONDS)
