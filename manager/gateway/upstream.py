"""Requests to this host's `docker.sock`, each on a connection of its own.

A request is written anew from its parsed parts, so the socket sees exactly what was checked.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog

from manager.agents.agent_http import read_response_body, read_response_head
from manager.agents.connector import AgentConnection
from shoal.common.engine_http.call import BODY_LIMIT
from shoal.common.engine_http.connection_pool import connect_with_retries
from shoal.common.engine_http.error_responses import error_from_status
from shoal.common.engine_http.response_framing import ResponseHead
from shoal.common.engine_http.reverse_proxy import PlainUpstream
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

_REQUEST_LINE = re.compile(r"[A-Z]+ /(?!/)[!\x22$-~]* HTTP/1\.1")
_HEADER_NAME = re.compile(r"[\w.-]+", re.ASCII)


class Request(msgspec.Struct, frozen=True):
    """A request; `target` is its encoded path and query, `upgrade` the protocol it asks for."""

    method: str
    target: str
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes | AsyncIterator[bytes] = b""
    upgrade: str = ""

    async def read(self) -> bytes:
        """Return the whole body; a stream can be read once."""
        if isinstance(self.body, bytes):
            return self.body
        data = bytearray()
        async for chunk in self.body:
            data += chunk
            if len(data) > BODY_LIMIT:
                raise InvalidArgument(
                    f"request body too large: the limit is {BODY_LIMIT} bytes"
                )
        return bytes(data)


class Answer(NamedTuple):
    """A response that has begun. `hijacked` is its connection, if that is no longer HTTP."""

    status: int
    headers: Mapping[str, str]
    body: AsyncIterator[bytes]
    hijacked: PlainUpstream | None

    async def read(self) -> bytes:
        return b"".join([chunk async for chunk in self.body])

    async def error_message(self) -> str:
        content = await self.read()
        try:
            return str(msgspec.json.decode(content)["message"])
        except (msgspec.DecodeError, KeyError, TypeError):
            return content[:500].decode(errors="replace") or f"HTTP status {self.status}"


class Upstream:
    """The API socket of the node."""

    def __init__(self, socket: Path, node: NodeID) -> None:
        self._socket = socket
        self._node = node

    @asynccontextmanager
    async def send(self, request: Request) -> AsyncIterator[Answer]:
        start = _encode_head(request)
        reader, writer = await connect_with_retries(
            lambda: asyncio.open_unix_connection(self._socket)
        )
        with closing(writer):
            connection, raw = AgentConnection(reader, writer), PlainUpstream(reader, writer)
            try:
                await _write(raw, start, request.body)
            except ConnectionError:
                _log.debug("agent answered before it had the whole body")
            head = await read_response_head(connection, self._node)
            body = read_response_body(connection, head)
            yield Answer(head.status, head.headers, body, raw if _is_hijack(head) else None)

    async def get(self, target: str) -> Any:
        """Return the decoded answer, or raise the error that it is."""
        async with self.send(Request("GET", target)) as answer:
            if answer.status != 200:
                raise error_from_status(answer.status, await answer.error_message())
            return msgspec.json.decode(await answer.read())


def _is_hijack(head: ResponseHead) -> bool:
    """A client that asks for no upgrade gets the status 200, and a stream without framing."""
    is_framed = head.is_chunked or "content-length" in head.headers
    is_raw = head.headers.get("content-type", "").startswith("application/vnd.docker.")
    return head.status == 101 or (head.status == 200 and is_raw and not is_framed)


def _encode_head(request: Request) -> bytes:
    headers = [("Host", "docker"), *request.headers]
    if request.upgrade:
        headers += [("Connection", "Upgrade"), ("Upgrade", request.upgrade)]
    if isinstance(request.body, bytes):
        headers.append(("Content-Length", str(len(request.body))))
    else:
        headers.append(("Transfer-Encoding", "chunked"))
    lines = [f"{request.method} {request.target} HTTP/1.1"]
    if not _REQUEST_LINE.fullmatch(lines[0]):
        raise InvalidArgument(f"{lines[0]!r} is not a method and an encoded path")
    for name, value in headers:
        if not _HEADER_NAME.fullmatch(name) or not value.isprintable():
            raise InvalidArgument(f"the header {name!r} has a character that is not allowed")
        lines.append(f"{name}: {value}")
    return "\r\n".join([*lines, "", ""]).encode("utf-8", "surrogateescape")


async def _write(raw: PlainUpstream, head: bytes, body: bytes | AsyncIterator[bytes]) -> None:
    if isinstance(body, bytes):
        await raw.send(head + body)
        return
    await raw.send(head)
    async for chunk in body:
        await raw.send(b"%x\r\n%s\r\n" % (len(chunk), chunk))
    await raw.send(b"0\r\n\r\n")
