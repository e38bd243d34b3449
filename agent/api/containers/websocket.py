"""A websocket as a stream of bytes, for `attach/ws`, which browsers and proxies can use.

Messages are arbitrary pieces of the stream. A websocket has no half-close, so stdin ends only
when the client disconnects. Used by `attach_exec_logs`.
"""

from typing import Self

from aiohttp import WSMsgType, web

from shoal.common.engine_http.call import Call
from shoal.model.errors import InvalidArgument

_BINARY = (1, 28)  # since this version output is sent in binary messages


class Websocket:
    """An open websocket."""

    def __init__(self, socket: web.WebSocketResponse, *, binary: bool) -> None:
        self._socket = socket
        self._binary = binary

    @classmethod
    async def open(cls, call: Call) -> Self:
        """Accept the websocket; raise InvalidArgument for any other kind of request."""
        socket = web.WebSocketResponse(compress=False)
        if not socket.can_prepare(call.request).ok:
            raise InvalidArgument(
                f"{call.path} is for websockets: the request has no websocket upgrade header"
            )
        await socket.prepare(call.request)
        call.response_started = True
        return cls(socket, binary=call.version >= _BINARY)

    async def read(self) -> bytes:
        """Return the next bytes from the client; b"" once it has closed."""
        while True:
            message = await self._socket.receive()
            if message.type is WSMsgType.BINARY:
                data = bytes(message.data)
            elif message.type is WSMsgType.TEXT:
                data = str(message.data).encode()
            else:
                return b""
            if data:
                return data

    async def wait_closed(self) -> None:
        """Wait until the client disconnects, discarding its data."""
        while await self.read():
            pass

    async def write(self, data: bytes) -> None:
        """Send one message; raise ConnectionResetError if the client has disconnected."""
        if self._binary:
            await self._socket.send_bytes(data)
        else:
            await self._socket.send_str(data.decode(errors="replace"))

    async def close(self) -> web.StreamResponse:
        """Close the websocket; return the response for the handler to return."""
        await self._socket.close()
        return self._socket
