"""Passes a client's plain requests to another server without parsing them (ADR 18).

The relay sees a connection's input before the parser does. It takes a request only if it knows
where that begins and who sent it, and if all earlier ones are answered. Everything else is
parsed, and reaches the same server by `reverse_proxy`.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from shoal.common.engine_http.callers import caller_line
from shoal.common.engine_http.connection_pool import ConnectionPool, ResponseSink
from shoal.common.engine_http.error_responses import response_to
from shoal.common.engine_http.plain_requests import PlainRequest, plain_request
from shoal.common.engine_http.versions import HEADERS
from shoal.model.errors import Unavailable

FindServer = Callable[[PlainRequest], ConnectionPool | None]
"""Returns the server for a request whose answer ends by itself; None to have it parsed."""

CALLER_SECONDS = 30.0
"""Then a request is parsed again, which also keeps the connection from counting as idle."""


class Client(ResponseSink, Protocol):
    """The connection in which the relay works."""

    def parse(self, data: bytes) -> None: ...

    def force_close(self) -> None: ...


class Relay:
    """The relay of one connection."""

    def __init__(
        self,
        client: Client,
        transport: asyncio.ReadTransport,
        find_server: FindServer,
        group: asyncio.TaskGroup,
    ) -> None:
        self._client = client
        self._transport = transport
        self._find_server = find_server
        self._group = group
        self._time = asyncio.get_running_loop().time
        self._is_stopped = False
        self._caller = b""
        self._caller_until = 0.0
        self._unanswered = self._missing_bytes = 0  # of the requests that the parser got
        self._relaying: asyncio.Task[None] | None = None
        self._held = b""

    def feed(self, data: bytes) -> None:
        """Take the client's next bytes."""
        if self._relaying is not None:
            self._held += data
            self._transport.pause_reading()
            return
        if not (self._is_stopped or self._missing_bytes) and (request := plain_request(data)):
            if request.size == len(data) and (server := self._server_for(request)):
                self._relaying = self._group.create_task(
                    self._relay(server, request.method, data), name="relay"
                )
                return
            self._unanswered += 1
            self._missing_bytes = request.size
        self._missing_bytes -= len(data)
        if self._missing_bytes < 0:  # from now on only the parser knows where requests begin
            self._is_stopped = True
        self._client.parse(data)

    def note_caller(self) -> None:
        """Learn from the parsed request that is being served who is at the other end."""
        self._caller = f"\r\n{caller_line()}\r\n".encode()
        self._caller_until = self._time() + CALLER_SECONDS

    def note_answer(self, *, keeps_connection: bool) -> None:
        """Record that a parsed request is answered."""
        self._unanswered -= 1
        self._is_stopped |= not keeps_connection

    async def stop(self, seconds: float | None) -> None:
        """Take no more requests, and wait for the answer that is under way."""
        self._is_stopped = True
        if self._relaying is not None:
            await asyncio.wait([self._relaying], timeout=seconds)

    def cancel(self) -> None:
        if self._relaying is not None:
            self._relaying.cancel()

    def _server_for(self, request: PlainRequest) -> ConnectionPool | None:
        if self._unanswered or self._time() >= self._caller_until:
            return None
        return self._find_server(request)

    async def _relay(self, server: ConnectionPool, method: str, request: bytes) -> None:
        client = self._client
        try:
            head = await server.ask(method, request.replace(b"\r\n", self._caller, 1), client)
        except Unavailable as error:
            client.take(_encode_error(error, has_body=method != "HEAD"))
            keeps_connection = True
        except OSError:
            keeps_connection = False
        else:
            keeps_connection = head.keeps_connection
        self._relaying = None
        if not keeps_connection:
            client.force_close()
        elif self._held:
            held, self._held = self._held, b""
            self._transport.resume_reading()
            self.feed(held)


def _encode_error(error: Unavailable, *, has_body: bool) -> bytes:
    response = response_to(error)
    body = (response.text or "").encode()
    headers = {**HEADERS, **response.headers, "Content-Length": len(body)}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    head = f"HTTP/1.1 {response.status} {response.reason}\r\n{lines}\r\n".encode()
    return head + body if has_body else head
