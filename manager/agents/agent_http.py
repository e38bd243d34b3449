"""HTTP requests from a manager to the agents of other hosts.

Each request has its own connection. This is a small HTTP client written by hand, because the
response may be a hijacked connection (`attach`, `exec`) whose bytes belong to the client.
`logs` uses it to read response bodies, `containers` to forward requests.
"""

from collections.abc import AsyncIterator, Mapping
from functools import partial

from manager.agents.connector import AgentConnection, AgentConnector
from shoal.common.engine_http.callers import CALLER, caller_line
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.response_framing import ResponseHead, parse_head
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

_CHUNK = 64 * 1024


def request_head(method: str, target: str, headers: Mapping[str, str]) -> bytes:
    """Return the head of an HTTP request, marked as forwarded by a manager."""
    lines = [f"{method} {target} HTTP/1.1", "Host: docker", f"{HOP}: manager"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if CALLER not in headers:
        lines.append(caller_line())
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


async def read_response_head(connection: AgentConnection, node: NodeID) -> ResponseHead:
    """Read the head of the response.

    Raises:
        Unavailable: the connection closed, or what came is not HTTP.
    """
    try:
        raw = await connection.reader.readuntil(b"\r\n\r\n")
        while raw.startswith(b"HTTP/1.1 100 "):
            raw = await connection.reader.readuntil(b"\r\n\r\n")
        return parse_head(raw)
    except (EOFError, OSError, ValueError) as error:
        raise Unavailable(f"node {node} closed the connection without an answer") from error


async def read_response_body(
    connection: AgentConnection, response: ResponseHead
) -> AsyncIterator[bytes]:
    """Yield the body in chunks as they arrive.

    Raises:
        Unavailable: the connection broke before the end of the body.
    """
    try:
        if response.is_chunked:
            while size := int((await connection.reader.readuntil(b"\r\n")).split(b";")[0], 16):
                async for chunk in _read_exactly(connection, size):
                    yield chunk
                await connection.reader.readexactly(2)
        elif "content-length" in response.headers:
            async for chunk in _read_exactly(
                connection, int(response.headers["content-length"])
            ):
                yield chunk
        else:
            while chunk := await connection.reader.read(_CHUNK):
                yield chunk
    except (EOFError, OSError, ValueError) as error:
        raise Unavailable("the connection to the agent broke") from error


async def _read_exactly(connection: AgentConnection, size: int) -> AsyncIterator[bytes]:
    while size:
        chunk = await connection.reader.read(min(size, _CHUNK))
        if not chunk:
            raise EOFError
        size -= len(chunk)
        yield chunk


async def ask(
    method: str,
    agents: AgentConnector,
    node: NodeID,
    target: str,
    headers: Mapping[str, str] | None = None,
    *,
    content: bytes = b"",
    limit: int = 1 << 20,
) -> tuple[int, bytes]:
    """Send a request, with JSON as its `content`; return the status and its small answer.

    Raises:
        Unavailable: the agent does not answer, or answers more than `limit` bytes.
    """
    sent = {**(headers or {}), "Connection": "close"}
    if content:
        sent |= {"Content-Type": "application/json", "Content-Length": str(len(content))}
    connection = await agents.connect(node)
    try:
        connection.writer.write(request_head(method, target, sent) + content)
        await connection.writer.drain()
        response = await read_response_head(connection, node)
        body = b""
        async for chunk in read_response_body(connection, response):
            body += chunk
            if len(body) > limit:
                raise Unavailable(f"node {node} answers more than {limit} bytes")
    except OSError as error:
        raise Unavailable(f"node {node} closed the connection: {error}") from error
    finally:
        connection.writer.close()
    return response.status, body


get = partial(ask, "GET")
