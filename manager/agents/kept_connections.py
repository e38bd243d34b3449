"""Keeps connections to agents for later requests: a TLS handshake costs more than a query.

Only GET requests reuse one, because they can be sent again if the agent has restarted.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import override

from shoal.common.engine_http.client import Client, NoResponse, Response, Streams
from shoal.common.engine_http.client_request import Header, Request
from shoal.common.engine_http.idle_connection import IDLE_SECONDS, IdleConnection

MAX_KEPT = 16
"""For all agents together, since asyncio gives each TLS connection a buffer of 256 KB."""
_ACKNOWLEDGE_MILLISECONDS = 1000


class KeptConnections:
    """The idle connections of one manager, by what they lead to. Unused ones are closed."""

    def __init__(self, seconds: float = IDLE_SECONDS) -> None:
        self._seconds = seconds
        self._idle: dict[IdleConnection, tuple[Hashable, asyncio.TimerHandle]] = {}

    def take(self, key: Hashable) -> Streams | None:
        """Return the connection that was used last, so that surplus ones expire."""
        for connection, (kept_for, timer) in reversed(list(self._idle.items())):
            if kept_for == key:
                del self._idle[connection]
                timer.cancel()
                if (streams := connection.resume()) is not None:
                    return streams
        return None

    def keep(self, key: Hashable, streams: Streams) -> None:
        if len(self._idle) >= MAX_KEPT:
            self._close(next(iter(self._idle)))
        connection = IdleConnection(streams, self._seconds)
        timer = asyncio.get_running_loop().call_later(self._seconds, self._close, connection)
        self._idle[connection] = key, timer

    def _close(self, connection: IdleConnection) -> None:
        self._idle.pop(connection)[1].cancel()
        connection.close()


class KeepingClient(Client):
    """A `Client` that shares the connections in `kept` with the others of the same `key`."""

    def __init__(
        self,
        server: str,
        connect: Callable[[], Awaitable[Streams]],
        headers: Callable[[], Iterable[Header]],
        kept: KeptConnections,
        key: Hashable,
    ) -> None:
        super().__init__(server, connect, headers)
        self._kept = kept
        self._key = key

    @override
    async def _start(self, head: bytes, request: Request) -> Response:
        can_repeat = request.method == "GET" and request.body == b"" and not request.upgrade
        if can_repeat and (streams := self._kept.take(self._key)) is not None:
            with suppress(NoResponse), _noticing_a_dead_host(streams[1]):
                return await self._start_on(streams, head, request)
        return await super()._start(head, request)

    @override
    def _keep(self, response: Response) -> bool:
        exchange = response.exchange
        is_open = not exchange.writer.is_closing()
        if is_reusable := is_open and response.keeps_connection and exchange.is_reusable:
            self._kept.keep(self._key, (exchange.reader, exchange.writer))
        return is_reusable


@contextmanager
def _noticing_a_dead_host(writer: asyncio.StreamWriter) -> Iterator[None]:
    """End the connection if the host's kernel does not acknowledge the request.

    TCP would resend it for 15 minutes. A slow agent's kernel still acknowledges at once.
    """
    connection, option = writer.get_extra_info("socket"), socket.TCP_USER_TIMEOUT
    if connection is not None:
        with suppress(OSError):  # it has just been closed, which the request will find
            connection.setsockopt(socket.IPPROTO_TCP, option, _ACKNOWLEDGE_MILLISECONDS)
    yield
    if connection is not None:
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, option, 0)
