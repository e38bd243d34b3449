"""The ingress trial's app: keeps connections alive, and finishes requests when stopped."""

import os
from pathlib import Path

from aiohttp import web

VERSION = Path("/version").read_text()


async def page(request: web.Request) -> web.Response:
    await request.read()
    return web.Response(text=VERSION)


async def chat(request: web.Request) -> web.WebSocketResponse:
    """Answer each message with the id of this task."""
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for _ in socket:
        await socket.send_str(os.environ["TASK"])
    return socket


app = web.Application()
app.add_routes([web.get("/chat", chat), web.route("*", "/", page)])
web.run_app(app, port=8000, shutdown_timeout=2)
