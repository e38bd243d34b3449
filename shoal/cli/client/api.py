"""Requests to a host: JSON calls, streams and hijacked connections.

A response with an error status raises the matching `ClusterError` with the host's sentence; a
lost connection raises `Unavailable`. Deadlines are the caller's.
"""

import asyncio
import contextlib
import http.client
import io
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import TypeVar

import aiohttp
import msgspec
from yarl import URL

from shoal.common.engine_http.error_responses import error_from_status
from shoal.common.error_text import printable
from shoal.model.errors import ClusterError, Internal, InvalidArgument, Unavailable

T = TypeVar("T")
Query = Mapping[str, str]


class _ErrorBody(msgspec.Struct, frozen=True):
    message: str
    refusals: tuple[str, ...] = ()


class Client:
    """The API of one host. Paths are not percent-encoded; a body is bytes, chunks or JSON.

    Attributes:
        url: the host's address as the user gave it.
        socket: a unix socket of this machine that leads to it.
    """

    def __init__(self, url: str, socket: str) -> None:
        self.url = url
        self.socket = socket
        self._session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(socket, limit=0), timeout=aiohttp.ClientTimeout()
        )

    async def aclose(self) -> None:
        await self._session.close()

    async def get(self, path: str, kind: type[T], *, query: Query | None = None) -> T:
        return await self.call("GET", path, kind, query=query)

    async def call(
        self,
        method: str,
        path: str,
        kind: type[T],
        *,
        body: object = None,
        query: Query | None = None,
    ) -> T:
        """Send a request and decode the JSON of its response."""
        content = await self.send(method, path, body=body, query=query)
        try:
            return msgspec.json.decode(content, type=kind)
        except msgspec.MsgspecError as error:
            raise Internal(
                f"cannot read the answer of {self.url} to {path}: {error}"
            ) from error

    async def send(
        self,
        method: str,
        path: str,
        *,
        body: object = None,
        query: Query | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        """Send a request and return the body of its response."""
        async with self.stream(method, path, body=body, query=query, headers=headers) as chunks:
            return b"".join([chunk async for chunk in chunks])

    @asynccontextmanager
    async def stream(
        self,
        method: str,
        path: str,
        *,
        body: object = None,
        query: Query | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Send a request and yield the body of its response as it arrives."""
        url = URL.build(scheme="http", host="shoal", path=path, query=query)
        upload = aiter(body) if isinstance(body, AsyncIterable) else None
        content, content_headers = _encode(body if upload is None else None)
        with self._connection_errors():
            response = await self._session.request(
                method,
                url,
                data=io.BytesIO(content) if content else upload,
                headers={**content_headers, **(headers or {})},
            )
            if not response.ok:
                raise _error(response.status, await response.read())
        async with response:
            yield self._chunks(response)

    @asynccontextmanager
    async def hijack(
        self,
        path: str,
        *,
        protocol: str = "tcp",
        body: object = None,
        headers: Iterable[tuple[str, str]] = (),
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """POST with `Upgrade` and yield the raw connection. `write_eof` ends only the input."""
        request = _upgrade_request(path, protocol, body, headers)
        with self._connection_errors():
            reader, writer = await asyncio.open_unix_connection(self.socket)
        with contextlib.closing(writer):
            with self._connection_errors():
                writer.write(request)
                first, _, rest = (await reader.readuntil(b"\r\n\r\n")).partition(b"\r\n")
                status = int(first.split()[1])
                if status >= http.HTTPStatus.BAD_REQUEST:
                    length = http.client.parse_headers(io.BytesIO(rest))["Content-Length"]
                    raise _error(status, await reader.readexactly(int(length or 0)))
            yield reader, writer

    async def _chunks(self, response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
        with self._connection_errors():
            async for chunk in response.content.iter_any():
                yield chunk

    @contextlib.contextmanager
    def _connection_errors(self) -> Iterator[None]:
        try:
            yield
        except (aiohttp.ClientError, OSError, asyncio.IncompleteReadError) as error:
            if isinstance(error.__cause__, ClusterError):  # of a body that was being read
                raise error.__cause__ from None
            raise Unavailable(f"the connection to {self.url} was lost") from error


def _encode(body: object) -> tuple[bytes, dict[str, str]]:
    if body is None or isinstance(body, bytes):
        return body or b"", {}
    try:
        return msgspec.json.encode(body), {"Content-Type": "application/json"}
    except UnicodeEncodeError as error:
        raise InvalidArgument("an argument or a variable is not UTF-8 text") from error


def _upgrade_request(
    path: str, protocol: str, body: object, headers: Iterable[tuple[str, str]]
) -> bytes:
    content, fields = _encode(body)
    fields |= {"Host": "shoal", "Connection": "Upgrade", "Upgrade": protocol}
    lines = [f"POST {URL.build(path=path)} HTTP/1.1", f"Content-Length: {len(content)}"]
    for name, value in (*fields.items(), *headers):
        if not value.isprintable():
            raise InvalidArgument(f"{name} cannot have control characters: {value!r}")
        lines.append(f"{name}: {value}")
    return "\r\n".join([*lines, "", ""]).encode() + content


def _error(status: int, content: bytes) -> ClusterError:
    try:
        body = msgspec.json.decode(content, type=_ErrorBody)
        message = "\n".join(body.refusals) or body.message
    except msgspec.MsgspecError:
        message = printable(content.decode(errors="replace")) or f"HTTP status {status}"
    return error_from_status(status, message)
