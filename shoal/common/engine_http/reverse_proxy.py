"""Forward a request to another API server, and its response back, unchanged.

The agent forwards to its host's manager, the manager to the agent that has the container.
`forward` is for plain requests and uses kept connections. The other functions are for requests
with large bodies or with connections that may be hijacked; they support half-close.
"""

import asyncio
from typing import Protocol

import structlog
from aiohttp import HttpVersion11, web
from multidict import CIMultiDict
from typing_extensions import override

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import CALLER, caller_line, current_caller, encode_caller
from shoal.common.engine_http.connection_pool import ConnectionPool
from shoal.common.engine_http.hop import HOP, length_prefixed
from shoal.common.engine_http.response_framing import ResponseFraming, ResponseHead

log = structlog.get_logger(__name__)

_CHUNK = 1 << 16
_REPLACED_HEADERS = {
    b"content-length",
    b"transfer-encoding",
    b"expect",
    CALLER.lower().encode(),
}
_CONNECTION_HEADERS = {
    "host",
    "connection",
    "content-length",
    "transfer-encoding",
    "expect",
    HOP.lower(),
}


async def forward(call: Call, pool: ConnectionPool) -> web.StreamResponse:
    """Forward a request over a pooled connection.

    The client's connection stays open if the server's response allows it. A client that
    disconnects closes the connection to the server.
    """
    body = await call.raw_body()
    client = _ClientSink(call)
    head = await pool.ask(call.request.method, _encode_request(call, body), client)
    return _ForwardedResponse(keeps_connection=head.keeps_connection)


def _encode_request(call: Call, body: bytes) -> bytes:
    """Return the request as the client sent it, with its body in one piece."""
    request = call.request
    version = b"1.1" if request.version >= HttpVersion11 else b"1.0"
    request_line = f"{request.method} {request.raw_path}".encode("utf-8", "surrogateescape")
    lines = [request_line + b" HTTP/" + version, caller_line().encode()]
    lines += [
        b"%s: %s" % field
        for field in request.raw_headers
        if field[0].lower() not in _REPLACED_HEADERS
    ]
    if body or request.method in ("POST", "PUT"):
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


def can_reuse_connection(call: Call) -> bool:
    """Whether the client's connection can stay open after the response: it is not hijacked."""
    request = call.request
    return request.method in ("GET", "HEAD") and request.keep_alive and not call.wants_upgrade


async def forward_response(
    call: Call, head: ResponseHead, reader: asyncio.StreamReader
) -> web.StreamResponse:
    """Send a response to the client whose head was already read.

    Raises:
        OSError: the response ended before it was complete.
    """
    client, framing = (
        _ClientSink(call),
        ResponseFraming(of_head_request=call.request.method == "HEAD"),
    )
    data = head.raw
    while True:
        framing.feed(data)
        if not client.take(data):
            await client.room()
        if framing.ended:
            return _ForwardedResponse(keeps_connection=head.keeps_connection)
        data = await reader.read(_CHUNK)
        if not data:
            if framing.ends_with_connection:
                return _ForwardedResponse(keeps_connection=False)
            raise ConnectionResetError("the answer broke off")


class _ClientSink:
    """Sends a response to the client, as fast as the client reads."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._writer = call.request.writer
        self._protocol = call.request.protocol
        self._transport = call.request.transport

    def take(self, data: bytes) -> bool:
        if self._transport is None:
            return True  # the client has disconnected, which cancels this
        self._call.response_started = True
        self._writer.output_size += len(data)
        self._transport.write(data)
        return not self._protocol.writing_paused

    async def room(self) -> None:
        await self._writer.drain()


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
        """End the input; the client still reads."""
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
    """A TLS connection to an agent, on which the end of the input is a message (see `hop`)."""

    @override
    async def send(self, data: bytes) -> None:
        self._writer.write(length_prefixed(data))
        await self._writer.drain()

    @override
    def end(self) -> None:
        self._writer.write(length_prefixed(b""))


def forwarded_headers(call: Call) -> CIMultiDict[str]:
    """Return the client's headers, with new ones for the connection and the caller."""
    kept: CIMultiDict[str] = CIMultiDict(
        (name, value)
        for name, value in call.request.headers.items()
        if name.lower() not in _CONNECTION_HEADERS
        and (call.wants_upgrade or name.lower() != "upgrade")
    )
    kept[CALLER] = encode_caller(current_caller())
    if not can_reuse_connection(call):
        kept["Connection"] = "Upgrade" if call.wants_upgrade else "close"
    if "Content-Length" in call.request.headers:
        kept["Content-Length"] = call.request.headers["Content-Length"]
    elif call.request.body_exists:
        kept["Transfer-Encoding"] = "chunked"
    return kept


def request_target(call: Call) -> str:
    """Return path and query as the client sent them."""
    return str(call.request.rel_url.raw_path_qs)


async def send_body(call: Call, writer: asyncio.StreamWriter) -> None:
    """Send the client's body as it arrives."""
    sized = "Content-Length" in call.request.headers
    if not sized and not call.request.body_exists:
        await writer.drain()
        return
    async for data in call.chunks(_CHUNK):
        writer.write(data if sized else b"%x\r\n%s\r\n" % (len(data), data))
        await writer.drain()
    if not sized:
        writer.write(b"0\r\n\r\n")
    await writer.drain()


async def copy_both_ways(client: Downstream, upstream: Upstream, *, upgraded: bool) -> None:
    """Copy input and output until the other server ends its output.

    If the connection is not upgraded, the end of the client's input means that it has
    disconnected, and ends everything.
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
    except (ConnectionError, OSError):
        log.debug("forwarded connection broken")


async def _copy_input(client: Downstream, upstream: Upstream, *, upgraded: bool) -> None:
    try:
        while data := await client.read():
            await upstream.send(data)
        if upgraded:
            upstream.end()
    except (ConnectionError, OSError):
        log.debug("forwarded connection broken")
