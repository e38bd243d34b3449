"""The server side of a connection: aiohttp's, extended for Docker's API."""

import asyncio
from typing import Any, override

import structlog
from aiohttp import web
from aiohttp.http_exceptions import LineTooLong
from aiohttp.web_protocol import RequestHandler

from shoal.common.engine_http.error_responses import response_to
from shoal.common.linux.process_memory import limit_read_size
from shoal.model.errors import InvalidArgument

_IDLE_SECONDS = 300.0  # between requests, and for the first one's headers; Docker's value
_LINGER_SECONDS = 0.5  # lets the client read the error response, as Go's server does
_MAX_LINE_BYTES = 64 << 10  # registry tokens in headers are long
_OPTIONS: dict[str, Any] = {
    "access_log": None,
    "auto_decompress": False,  # as Docker: the body stays as it was sent
    "keepalive_timeout": _IDLE_SECONDS,
    "max_line_size": _MAX_LINE_BYTES,
    "max_field_size": _MAX_LINE_BYTES,
}
_log = structlog.get_logger(__name__)

if not hasattr(RequestHandler, "_message_tail"):  # `Call` reads it when it hijacks a connection
    raise ImportError(
        "this version of aiohttp would lose the first input of exec and attach: install the one"
        " in shoal/cli/distribution/requirements.lock"
    )


class ClientConnections(web.Server):
    """The connection factory of one listener."""

    @override
    def __call__(self) -> ClientConnection:
        return ClientConnection(self)

    @override
    def pre_shutdown(self) -> None:
        """Stop reading requests.

        aiohttp would read and discard new requests. Leaving them unread makes the kernel reset
        the connection, so the client can safely resend them (`unix_client`).
        """
        super().pre_shutdown()
        for connection in self.connections:
            transport = connection.transport
            if transport is None or transport.is_closing():
                continue
            if transport.get_protocol() is connection:  # else it is hijacked
                transport.pause_reading()


class ClientConnection(RequestHandler):
    """Responds to malformed HTTP with an error in Docker's format."""

    __slots__ = ("_is_last_request", "_rejected")

    def __init__(self, server: web.Server) -> None:
        super().__init__(server, loop=asyncio.get_running_loop(), **_OPTIONS)
        self._rejected = False
        self._is_last_request = False

    def close_when_idle(self) -> None:
        """Close now, or after the current response. `close` would cut off a request's body."""
        self._is_last_request = True
        self.keep_alive(False)
        if self._waiter is not None and not self._waiter.done():
            self.force_close()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        limit_read_size(transport)
        super().connection_made(transport)

    @override
    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        _log.info("malformed HTTP request", reason=str(exc))
        if request.writer.output_size > 0:
            raise ConnectionError("the response has started, so no error can be sent")
        first = (message or "").strip().partition("\n")[0].strip().rstrip(":")
        reason = f"malformed HTTP request: {first}"
        if isinstance(exc, LineTooLong):
            reason = (
                f"the request's URL or one of its headers has more than {_MAX_LINE_BYTES}"
                " bytes: use a shorter path, name or filter"
            )
        response = response_to(InvalidArgument(reason))
        response.set_status(status)
        response.force_close()
        self._rejected = True
        self.close()  # further input is read and discarded
        return response

    @override
    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Linger before closing after an error response.

        If a socket is closed with unread input, the kernel drops the response that the client
        has not read yet.
        """
        finished = await super().finish_response(request, resp, start_time)
        if self._is_last_request:
            resp.force_close()
        if self._rejected and self.transport is not None:
            if self.transport.can_write_eof():
                self.transport.write_eof()
            await asyncio.sleep(_LINGER_SECONDS)
        return finished
