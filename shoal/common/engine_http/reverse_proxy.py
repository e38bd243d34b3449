"""Forwards a request to another API server, and its response back, unchanged.

The agent forwards to its host's manager, the manager to the agent that has the container.
Hijacked connections are copied in both directions, with half-close.
"""

import asyncio
import string
from typing import Protocol, override
from urllib.parse import quote

import structlog
from aiohttp import HttpVersion11, web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import CALLER
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.hop import HOP, length_prefixed

_log = structlog.get_logger(__name__)

_CHUNK = 1 << 16
_NOT_FORWARDED = frozenset({"connection", HOP.lower(), CALLER.lower()})


async def forward(
    call: Call, client: Client, *, body: bytes | None = None, over_tls: bool = False
) -> web.StreamResponse:
    """Forward a request. The client's connection stays open if the response allows it.

    The body is streamed unless the caller has read it and passes it as `body`. `over_tls` is
    for agents of other hosts, whose connections cannot be half-closed (see `hop`).
    """
    async with client.send(_forwarded_request(call, body)) as response:
        if response.hijacked is not None:
            kind = LengthPrefixedUpstream if over_tls and call.half_closes else PlainUpstream
            connection = call.take_over()
            connection.send_head(response.head.raw)
            upstream = kind(*response.hijacked)
            await copy_both_ways(connection, upstream, upgraded=call.wants_upgrade)
            return connection.close()
        async for data in response.raw():
            call.response_started = True
            await call.request.writer.write(data)
        return _ForwardedResponse(keeps_connection=response.keeps_connection)


def _forwarded_request(call: Call, body: bytes | None) -> Request:
    request = call.request
    headers = [
        item for item in request.headers.items() if item[0].lower() not in _NOT_FORWARDED
    ]
    connection = "keep-alive" if request.keep_alive else "close"
    headers.append(("Connection", "Upgrade" if call.wants_upgrade else connection))
    if body is None:
        body = call.kept_body if request.body_exists else b""
    return Request(
        request.method,
        request_target(call),
        headers,
        call.chunks(_CHUNK) if body is None else body,
        length=request.content_length,
        version="1.1" if request.version >= HttpVersion11 else "1.0",
    )


def request_target(call: Call) -> str:
    """Return path and query as the client sent them, with non-ASCII bytes percent-encoded."""
    return quote(call.request.rel_url.raw_path_qs, string.punctuation, errors="surrogateescape")


class _ForwardedResponse(web.StreamResponse):
    """Placeholder that a handler returns after it has sent another server's response."""

    def __init__(self, *, keeps_connection: bool) -> None:
        super().__init__()
        self._keep_alive = keeps_connection

    @property
    @override
    def prepared(self) -> bool:
        return True

    @override
    async def prepare(self, request: web.BaseRequest) -> None:
        return

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        return


class Downstream(Protocol):
    """The client's connection, such as `RawConnection`."""

    async def read(self) -> bytes: ...

    async def write(self, data: bytes) -> None: ...


class Upstream(Protocol):
    """The connection to the other server."""

    @property
    def reader(self) -> asyncio.StreamReader: ...

    async def send(self, data: bytes) -> None: ...

    def end(self) -> None:
        """Signal end of input to the server, while its output continues."""
        ...


class PlainUpstream:
    """A connection that can be half-closed."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self._writer = writer

    async def send(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    def end(self) -> None:
        if self._writer.can_write_eof():
            self._writer.write_eof()


class LengthPrefixedUpstream(PlainUpstream):
    """A TLS connection to an agent that signals end of input with a message (see `hop`)."""

    @override
    async def send(self, data: bytes) -> None:
        self._writer.write(length_prefixed(data))
        await self._writer.drain()

    @override
    def end(self) -> None:
        self._writer.write(length_prefixed(b""))


async def copy_both_ways(client: Downstream, upstream: Upstream, *, upgraded: bool) -> None:
    """Copy input and output until the other server ends its output.

    Without an upgrade, end of input means that the client disconnected, so both directions
    stop.
    """
    async with asyncio.TaskGroup() as group:
        response_task = group.create_task(_copy_response(client, upstream.reader))
        input_task = group.create_task(_copy_input(client, upstream, upgraded=upgraded))
        if not upgraded:
            input_task.add_done_callback(lambda _: response_task.cancel())
        await asyncio.wait([response_task])
        input_task.cancel()


async def _copy_response(client: Downstream, reader: asyncio.StreamReader) -> None:
    try:
        while data := await reader.read(_CHUNK):
            await client.write(data)
    except ConnectionError, OSError:
        _log.debug("forwarded connection broken")


async def _copy_input(client: Downstream, upstream: Upstream, *, upgraded: bool) -> None:
    try:
        while data := await client.read():
            await upstream.send(data)
        if upgraded:
            upstream.end()
    except ConnectionError, OSError:
        _log.debug("forwarded connection broken")
