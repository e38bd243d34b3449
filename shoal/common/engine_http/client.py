"""The async HTTP client for Shoal's daemons: streams in both directions, and hijacks.

aiohttp's client can neither hand over a connection with half-close nor pass a response on
unchanged. A broken connection raises `Unavailable`; timeouts are the caller's job.
`unix_client` adds keep-alive and retries for daemons on the same host.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Sequence,
)
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from shoal.common.engine_http.client_request import Header, Request, encode_head
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.response_parser import (
    BodyDecoder,
    ResponseHead,
    parse_head,
)
from shoal.common.line_buffer import LineBuffer
from shoal.model.errors import ClusterError, Unavailable

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Fetched = tuple[ResponseHead, bytes]

_READ_BYTES = 64 << 10
_MAX_LINE_BYTES = 8 << 20
_MAX_ATOMIC_WRITE = 32 << 10
"""Requests up to this size are written to a unix socket atomically."""


class NoResponse(Unavailable):
    """The connection ended before the first byte of a response."""


class RequestUnread(NoResponse):
    """The server closed without reading the request. Reliable only for unix sockets."""


class Exchange:
    """The connection of one request. A large body is uploaded while the response is read.

    This way the client sees early errors, and a server that streams progress never blocks.
    """

    def __init__(self, server: str, streams: Streams) -> None:
        self.server = server
        self.reader, self.writer = streams
        self._upload: asyncio.Task[None] | None = None
        self._upload_error: Exception | None = None
        self._is_sent = False

    async def start(self, head: bytes, request: Request) -> Response:
        """Send the request, and wait for the head of the response."""
        if self.reader.at_eof() or self.writer.is_closing():
            raise RequestUnread(f"{self.server} closed the connection")
        body = request.body
        if isinstance(body, bytes) and len(head) + len(body) <= _MAX_ATOMIC_WRITE:
            self.writer.write(head + body)
            self._is_sent = True
        else:
            self.writer.write(head)
            # A TaskGroup would wrap the errors of the caller's block in an ExceptionGroup.
            self._upload = asyncio.create_task(  # noqa: TID251 - `close` waits for it
                self._send_body(request), name="request body"
            )
        response = Response(self, await self._read_head(), request.method)
        if response.hijacked is not None and self._upload is not None:
            await self._upload  # the caller's bytes must follow the body
        return response

    async def next_response(self) -> Response:
        """Wait for the head of the response to the next pipelined GET."""
        return Response(self, await self._read_head(), "GET")

    async def _read_head(self) -> ResponseHead:
        try:
            while True:
                head = parse_head(await self.reader.readuntil(b"\r\n\r\n"))
                if head.status >= 200 or head.status == 101:  # else interim, like 100 Continue
                    return head
        except (asyncio.LimitOverrunError, ValueError) as error:
            raise Unavailable(f"{self.server} sent an invalid response: {error}") from error
        except (asyncio.IncompleteReadError, OSError) as error:
            has_begun = isinstance(error, asyncio.IncompleteReadError) and bool(error.partial)
            if has_begun or self._upload_error:
                raise self.failure(error) from error
            # The kernel reports a reset if the server left input unread, else a normal end.
            is_unread = isinstance(error, ConnectionError) and self._upload is None
            kind = RequestUnread if is_unread else NoResponse
            reason = f": {error}" if isinstance(error, OSError) else ""  # such as a TLS alert
            message = f"{self.server} closed the connection without a response{reason}"
            raise kind(message) from error

    async def _send_body(self, request: Request) -> None:
        body, is_chunked = request.body, request.is_chunked
        try:
            async for data in _slices(body) if isinstance(body, bytes) else body:
                framed = b"%x\r\n%s\r\n" % (len(data), data) if is_chunked else data
                if data and not await self._write(framed):  # an empty chunk would end the body
                    return
            self._is_sent = not is_chunked or await self._write(b"0\r\n\r\n")
        except Exception as error:  # noqa: BLE001 - raised to the caller by `failure`
            self._upload_error = error
            self.writer.transport.abort()  # the server must not accept a truncated body

    async def _write(self, data: bytes) -> bool:
        """Write data; return False if the server has closed the connection."""
        try:
            self.writer.write(data)
            await self.writer.drain()
        except OSError:
            return False
        await asyncio.sleep(0)  # `drain` does not yield to the reader if the server is fast
        return True

    def failure(self, cause: Exception) -> Exception:
        """Return the error to raise for a broken connection, preferring an upload error."""
        if isinstance(self._upload_error, OSError):
            return Unavailable(f"cannot read the data for {self.server}: {self._upload_error}")
        reason = "" if isinstance(cause, EOFError) else f": {cause}"
        lost = Unavailable(f"the connection to {self.server} was lost{reason}")
        return self._upload_error or lost

    @property
    def is_reusable(self) -> bool:
        """Whether the whole request was sent, and nothing followed the response."""
        unread = getattr(self.reader, "_buffer")  # noqa: B009 - asyncio cannot peek
        return self._is_sent and not (unread or self.reader.at_eof())

    async def close(self) -> None:
        """Close the connection, and stop an unfinished upload."""
        if self._is_sent:
            self.writer.close()
        else:
            self.writer.transport.abort()
        if self._upload is not None and self._upload.cancel():
            await asyncio.wait([self._upload])


async def _slices(body: bytes) -> AsyncIterable[bytes]:
    for start in range(0, len(body), _READ_BYTES):
        yield body[start : start + _READ_BYTES]


class Response:
    """A response whose head has arrived. Its body can be read once.

    Attributes:
        headers: with names in lower case.
        body: the content as it arrives; the server is slowed down to the reader's pace.
        hijacked: the connection, if it now carries raw bytes.
    """

    def __init__(self, exchange: Exchange, head: ResponseHead, method: str) -> None:
        self.exchange = exchange
        self.head = head
        self.status, self.headers = head.status, head.headers
        self._decoder = BodyDecoder(head, method)
        self._is_pipelined = False
        self.body: AsyncIterator[bytes] = self._content()
        is_hijacked = self._decoder.ends_with_connection and head.is_hijack
        self.hijacked = (exchange.reader, exchange.writer) if is_hijacked else None

    @property
    def is_error(self) -> bool:
        return self.head.is_error

    @property
    def keeps_connection(self) -> bool:
        """Whether the response is fully read and the connection can be reused."""
        return self._decoder.ended and self.head.keeps_connection

    async def read(self, limit: int | None = None) -> bytes:
        """Return the whole body; `Unavailable` if it is larger than `limit`."""
        chunks, size = [], 0
        async for chunk in self.body:
            chunks.append(chunk)
            size += len(chunk)
            if limit is not None and size > limit:
                raise Unavailable(
                    f"{self.exchange.server} sent too long a response: over {limit} bytes"
                )
        return b"".join(chunks)

    async def read_pipelined(self) -> bytes:
        """Return the whole body, and leave the response that follows it unread."""
        self._is_pipelined = not self._decoder.ends_with_connection
        return await self.read()

    async def lines(self) -> AsyncIterator[bytes]:
        """Yield the complete lines of the body, each with its line break."""
        buffer = LineBuffer()
        async for chunk in self.body:
            lines = buffer.feed(chunk)
            if buffer.unfinished_bytes > _MAX_LINE_BYTES:
                raise Unavailable(f"{self.exchange.server} sent a line that is too long")
            for line in lines:
                yield line + b"\n"

    async def error(self) -> ClusterError:
        """Read the body of an error response, and return the error."""
        return error_from_response(self.status, await self.read(_MAX_LINE_BYTES))

    async def raise_for_status(self) -> None:
        """Raise the server's error, if this is an error response."""
        if self.is_error:
            raise await self.error()

    async def raw(self) -> AsyncIterator[bytes]:
        """Yield the response unchanged, with its head and framing."""
        data = self.head.raw
        if "content-length" in self.headers and not self._decoder.ended:
            data += (await self._receive())[0]  # most responses then take one write
        while data:
            yield data
            data = b"" if self._decoder.ended else (await self._receive())[0]

    async def _content(self) -> AsyncIterator[bytes]:
        while not self._decoder.ended:
            data, content = await self._receive()
            if not data:
                return
            if content:
                yield content

    async def _receive(self) -> tuple[bytes, bytes]:
        """Read more of the body; return (raw bytes, content), both empty at EOF."""
        reader = self.exchange.reader
        size = self._decoder.known_bytes if self._is_pipelined else _READ_BYTES
        try:
            data = await (reader.read(size) if size else reader.readline())
            content = self._decoder.feed(data)
        except (OSError, ValueError) as error:
            raise self.exchange.failure(error) from error
        if not data and not self._decoder.ends_with_connection:
            raise self.exchange.failure(EOFError())
        return data, content


class Client:
    """Sends each request once, on a new connection.

    Args:
        server: what error messages call the server.
        connect: opens a connection; its errors reach the caller unchanged.
        headers: returns headers to add to a request, such as the current caller.
    """

    def __init__(
        self,
        server: str,
        connect: Callable[[], Awaitable[Streams]],
        headers: Callable[[], Iterable[Header]] = tuple,
    ) -> None:
        self._server = server
        self._connect = connect
        self._headers = headers

    @asynccontextmanager
    async def send(self, request: Request) -> AsyncIterator[Response]:
        """Send a request and yield its response. Leaving the block early cancels it."""
        response = await self._start(encode_head(request, self._headers()), request)
        try:
            yield response
        finally:
            if not self._keep(response):
                await response.exchange.close()

    async def fetch(self, request: Request, limit: int | None = None) -> tuple[int, bytes]:
        """Send a request; return the status and the whole body, of at most `limit` bytes."""
        async with self.send(request) as response:
            return response.status, await response.read(limit)

    async def fetch_json(self, request: Request) -> Any:
        """Send a request; return the decoded body, None if it is empty, or raise its error."""
        async with self.send(request) as response:
            await response.raise_for_status()
            try:
                return msgspec.json.decode(await response.read() or b"null")
            except msgspec.DecodeError as error:
                raise Unavailable(f"{self._server} sent invalid JSON: {error}") from error

    async def pipeline(self, targets: Sequence[str]) -> AsyncGenerator[Fetched]:
        """Send several GETs at once on one connection, and yield their responses in order.

        A server may close the connection after any response; the next then raises Unavailable.
        """
        requests = [Request("GET", target) for target in targets]
        heads = b"".join(encode_head(request, self._headers()) for request in requests)
        response, is_kept = await self._start(heads, requests[0]), False
        try:
            for _ in requests[1:]:
                yield response.head, await response.read_pipelined()
                response = await response.exchange.next_response()
            body = await response.read()
            is_kept = self._keep(response)
            yield response.head, body
        finally:
            if not is_kept:
                await response.exchange.close()

    async def _start(self, head: bytes, request: Request) -> Response:
        return await self._start_on(await self._connect(), head, request)

    async def _start_on(self, streams: Streams, head: bytes, request: Request) -> Response:
        exchange = Exchange(self._server, streams)
        try:
            return await exchange.start(head, request)
        except BaseException:
            await exchange.close()
            raise

    def _keep(self, response: Response) -> bool:
        """Keep the connection for reuse if possible; return whether it was kept."""
        del response
        return False
