"""A request as handlers see it: path parameters, query, body and response helpers."""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import override

import msgspec
from aiohttp import web

from shoal.common.aio.pacing import Pace, in_thread_if_large
from shoal.common.engine_http import body, frames, query
from shoal.common.engine_http.hijack import Connection
from shoal.common.engine_http.hop import HOP, LengthPrefixDecoder
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.versions import Version
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.validate.limits import BODY_LIMIT

BODY_SECONDS = 60.0
_CHUNK_BYTES = 64 << 10
_STREAM_FROM_BYTES = 256 << 10
_MAX_BUFFERED_BYTES = 1 << 20
"""JSON lists larger than this are streamed while being generated."""


class Call:
    """A request that was routed to a handler.

    Attributes:
        version: the API version of the client.
        path: the request's path without the version.
        parts: the path parameters.
        response_started: a response has started, so no other can be sent.
        is_forwarded: another server handles the request.
        kept_body: the body, once it was read as JSON.
    """

    def __init__(
        self,
        request: web.BaseRequest,
        version: Version,
        path: str,
        parts: Mapping[str, str],
        headers: Mapping[str, str],
    ) -> None:
        self.request = request
        self.version = version
        self.path = path
        self.parts = parts
        self.response_started = False
        self.is_forwarded = False
        self._headers = headers
        self.kept_body: bytes | None = None

    def text(self, name: str, default: str = "") -> str:
        """Return a query value."""
        return self.request.query.get(name, default)

    def texts(self, name: str) -> list[str]:
        """Return all values of a query key that may be repeated."""
        return list(self.request.query.getall(name, []))

    def flag(self, name: str, *, default: bool = False) -> bool:
        """Return a boolean query value, parsed as Docker does."""
        return query.flag(self.request.query.get(name), default=default)

    def number(self, name: str, default: int) -> int:
        """Return an integer query value."""
        return query.number(self.request.query.get(name), name, default)

    def json_query[T: msgspec.Struct](self, name: str, model: type[T]) -> T:
        """Return a query value that is JSON, as `model`."""
        try:
            return msgspec.json.decode(self.text(name), type=model)
        except (ValueError, RecursionError) as error:
            raise InvalidArgument(f"invalid value for '{name}': {error}", field=name) from error

    def filters(self, known: Collection[str]) -> Filters:
        """Return a list request's `filters`; raise InvalidArgument for a key not in `known`."""
        return query.parse_filters(self.request.query.get("filters"), known)

    async def raw_body(self, limit: int = BODY_LIMIT) -> bytes:
        """Return the whole body, enforcing a size limit and a timeout."""
        if self.kept_body is not None:
            return self.kept_body
        if not self.request.body_exists:
            return b""
        chunks: list[bytes] = []
        size = 0
        if (length := self.request.content_length or 0) > limit:
            raise _too_large(limit)
        if length and self.request.content.is_eof():  # the whole body came with the headers
            return self.request.content.read_nowait()
        try:
            async with asyncio.timeout(BODY_SECONDS):
                async for chunk in self.request.content.iter_chunked(1 << 16):
                    size += len(chunk)
                    if size > limit:
                        raise _too_large(limit)
                    chunks.append(chunk)
        except TimeoutError as error:
            raise InvalidArgument(
                f"the request body did not arrive within {BODY_SECONDS:.0f} seconds"
            ) from error
        return b"".join(chunks)

    async def keep_json(self) -> None:
        """Read and cache the body; raise InvalidArgument unless it is JSON or empty."""
        if (data := await self.json_body()).strip():
            await in_thread_if_large(len(data), lambda: body.parse(data))

    async def chunks(self, size: int) -> AsyncIterator[bytes]:
        """Yield the body as it arrives."""
        if self.kept_body is not None:
            yield self.kept_body
            return
        async for data in self.request.content.iter_chunked(size):
            yield data

    async def json_body(self) -> bytes:
        """Return the undecoded body; if it is not empty, its content type must be JSON."""
        data = self.kept_body = await self.raw_body()
        if data:
            body.check_content_type(self.request.headers.get("Content-Type", ""))
        return data

    async def body[T: msgspec.Struct](self, model: type[T]) -> T:
        """Return the JSON body as `model`."""
        return await body.decode_paced(await self.json_body(), model)

    async def optional_body[T: msgspec.Struct](self, model: type[T]) -> T | None:
        """Return the JSON body as `model`, or None if the client sent none."""
        data = self.kept_body = await self.raw_body()
        if not data.strip():
            return None
        return await self.body(model)

    def json(self, value: object, status: int = 200) -> web.Response:
        """Return a JSON response."""
        return self.json_bytes(msgspec.json.encode(value) + b"\n", status)

    def json_bytes(self, encoded: bytes, status: int = 200) -> web.Response:
        """Return a JSON response for a body that is already encoded."""
        return web.Response(status=status, body=encoded, content_type="application/json")

    async def json_list(self, elements: Iterable[bytes]) -> web.StreamResponse:
        """Return a JSON array of encoded elements.

        A long one is sent in chunks while its elements are created, as fast as the client
        reads.
        """
        rest, pace = iter(elements), Pace()
        first_elements: list[bytes] = []
        size, is_whole = len(b"[\n"), True
        for element in rest:
            first_elements.append(element)
            size += len(element) + 1
            if size > _MAX_BUFFERED_BYTES:
                is_whole = False
                break
            if not len(first_elements) % 50:
                await pace.pause()
        if size < _STREAM_FROM_BYTES:
            return self.json_bytes(b"".join(_encode_array(first_elements)))
        stream = await self.stream("application/json", length=size if is_whole else None)
        for piece in _encode_array(chain(first_elements, rest)):
            await stream.write(piece)
        return stream.response

    def empty(self, status: int = 204) -> web.Response:
        """Return a response without a body."""
        return web.Response(status=status)

    async def stream(
        self,
        content_type: str,
        headers: Mapping[str, str] | None = None,
        *,
        length: int | None = None,
    ) -> Stream:
        """Start a response, usually of unknown length; its headers are sent at once."""
        response = web.StreamResponse(
            headers={**self._headers, **(headers or {}), "Content-Type": content_type}
        )
        response.content_length = length
        self.response_started = True
        await response.prepare(self.request)
        return Stream(response)

    @property
    def wants_upgrade(self) -> bool:
        """Whether the client requested a connection upgrade, as used for hijacking."""
        headers = self.request.headers  # some clients send only one of these headers
        return "upgrade" in headers.get("Connection", "").lower() or "Upgrade" in headers

    @property
    def half_closes(self) -> bool:
        """Whether the client may half-close a hijacked connection and keep reading.

        A websocket client cannot.
        """
        kind = self.request.headers.get("Upgrade", "").lower()
        return self.wants_upgrade and kind != "websocket"

    def hijack(self, *, terminal: bool) -> Connection:
        """Send the hijack response and take over the connection for raw bytes."""
        kind = frames.content_type(self.version, terminal=terminal)
        connection = self.take_over()
        if self.wants_upgrade:
            head = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
        else:
            head, kind = "HTTP/1.1 200 OK\r\n", frames.RAW
        lines = "".join(f"{name}: {value}\r\n" for name, value in self._headers.items())
        connection.send_head(f"{head}Content-Type: {kind}\r\n{lines}\r\n".encode())
        return connection

    def upgrade(self, protocol: str) -> Connection:
        """Upgrade the connection to a protocol that the client must have requested."""
        if protocol not in self.request.headers.get("Upgrade", "").lower():
            raise InvalidArgument(f"{self.path} requires the header 'Upgrade: {protocol}'")
        connection = self.take_over()
        head = f"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: {protocol}"
        connection.send_head(f"{head}\r\n\r\n".encode())
        return connection

    def take_over(self) -> RawConnection:
        """Take over the connection without any response yet, for a proxy."""
        protocol = self.request.protocol
        transport = self.request.transport
        if not isinstance(transport, asyncio.Transport):
            raise Unavailable("the client has closed the connection")
        is_prefixed = self.half_closes and HOP in self.request.headers
        kind = LengthPrefixedConnection if is_prefixed else RawConnection
        connection = kind(transport, protocol)
        self.response_started = True
        early_data = protocol._message_tail  # sent before our response
        transport.set_protocol(connection)
        transport.resume_reading()
        if early_data:
            connection.data_received(early_data)
        return connection


def _encode_array(elements: Iterable[bytes]) -> Iterator[bytes | memoryview]:
    """Yield a JSON array in chunks: several small elements, or parts of a large one."""
    buffered, size, separator = [], 0, b"["
    for element in elements:
        buffered.append(separator)
        separator = b","
        if len(element) >= _CHUNK_BYTES:
            yield b"".join(buffered)
            whole = memoryview(element)
            yield from (
                whole[at : at + _CHUNK_BYTES] for at in range(0, len(whole), _CHUNK_BYTES)
            )
            buffered, size = [], 0
            continue
        buffered.append(element)
        size += len(element)
        if size >= _CHUNK_BYTES:
            yield b"".join(buffered)
            buffered, size = [], 0
    yield b"".join((*buffered, b"[]\n" if separator == b"[" else b"]\n"))


def _too_large(limit: int) -> InvalidArgument:
    return InvalidArgument(f"request body too large: the limit is {limit} bytes")


class RawConnection(Connection):
    """A hijacked connection whose HTTP status line and headers are not yet sent."""

    def send_head(self, head: bytes) -> None:
        """Write the status line and headers at once."""
        self._head_sent = True
        self._transport.write(head)


class LengthPrefixedConnection(RawConnection):
    """A hijacked connection whose input another Shoal server sends in chunks (see `hop`)."""

    def __init__(self, transport: asyncio.Transport, aiohttp: asyncio.BaseProtocol) -> None:
        super().__init__(transport, aiohttp)
        self._decoder = LengthPrefixDecoder()

    @override
    def data_received(self, data: bytes) -> None:
        for part in self._decoder.feed(data):
            if part:
                super().data_received(part)
            else:
                self.eof_received()


class Stream:
    """A streaming response: bytes, or JSON objects that are each flushed immediately."""

    def __init__(self, response: web.StreamResponse) -> None:
        self.response = response
        self._pace = Pace()

    async def write(self, data: bytes | memoryview) -> None:
        await self.response.write(data)
        await self._pace.pause()  # a write to a fast client never yields

    async def json(self, value: object) -> None:
        """Send a JSON object, ended by a line break as Docker does."""
        await self.write(msgspec.json.encode(value) + b"\r\n")

    async def failure(self, message: str) -> None:
        """Report an error after the status was sent, as Docker's pull, load and build do."""
        await self.json({"errorDetail": {"message": message}, "error": message})
