"""A fault-injecting loopback proxy in front of a registry."""

import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
from aiohttp import web
from aiohttp.test_utils import TestServer
from yarl import URL

_OF_ONE_HOP = {"Connection", "Keep-Alive", "Transfer-Encoding", "Content-Length"}


class Gateway:
    """A proxy that forwards requests to a registry.

    Attributes:
        moods: failures to inject per method before forwarding: an HTTP status, or 0 to abort
            the connection mid-request.
        always: a permanent status per method and path prefix below `/v2/NAME/`.
    """

    def __init__(self, registry: str) -> None:
        self._registry = URL(f"http://{registry}")
        self.moods: dict[str, list[int]] = {}
        self.always: dict[tuple[str, str], int] = {}

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[str]:
        """Run the server and yield its address."""
        app = web.Application(client_max_size=1 << 30)
        app.router.add_route("*", "/{path:.*}", self._answer)
        async with (
            aiohttp.ClientSession(auto_decompress=False) as self._session,
            TestServer(app, host="127.0.0.1") as server,
        ):
            yield f"127.0.0.1:{server.port}"

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        if moods := self.moods.get(request.method):
            if status := moods.pop(0):
                return web.Response(status=status, text="<h1>not now</h1>")
            await request.content.readany()
            assert request.transport is not None
            request.transport.abort()
            return web.Response()
        for (method, part), status in self.always.items():
            if request.method == method and f"/{part}" in request.path:
                return web.Response(status=status)
        async with self._session.request(
            request.method,
            self._registry.join(request.rel_url),
            headers=request.headers,  # keep `Host`, so `Location` headers point to the proxy
            data=io.BytesIO(await request.read()),
            allow_redirects=False,
        ) as found:
            kept = {k: v for k, v in found.headers.items() if k not in _OF_ONE_HOP}
            return web.Response(status=found.status, headers=kept, body=await found.read())
