"""An HTTPS server for a real Traefik to connect to."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

from aiohttp import web

from tests.polling import until


class _Listener(socket.socket):
    def __init__(self) -> None:
        super().__init__()
        self.accepted: list[socket.socket] = []

    def accept(self) -> tuple[socket.socket, Any]:
        connection, peer = super().accept()
        self.accepted.append(connection)
        return connection, peer

    async def disconnect_all(self) -> None:
        asyncio.get_running_loop().remove_reader(self)
        for connection in self.accepted:
            with suppress(OSError):  # it is closed already
                connection.shutdown(socket.SHUT_RDWR)
        await until(
            lambda: all(connection.fileno() == -1 for connection in self.accepted),
            seconds=None,
            pause=0.005,
        )


@asynccontextmanager
async def tls_backend(
    answer: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]],
    context: ssl.SSLContext,
    address: str = "127.0.0.1",
    port: int = 0,
) -> AsyncIterator[int]:
    """Yield the server's port. No connection is open after the block.

    aiohttp does not wait for the peer to confirm the end of a TLS connection, and does not know
    one that is still in its handshake. Either would outlive the test's event loop, and its
    `ResourceWarning` would fail a later test.
    """
    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    with _Listener() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        await web.SockSite(runner, listener, ssl_context=context).start()
        try:
            yield listener.getsockname()[1]
        finally:
            await listener.disconnect_all()
            await runner.cleanup()
