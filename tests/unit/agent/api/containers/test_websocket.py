"""`attach/ws`: data is sent as text or binary messages, depending on the API version."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import ClientSession, UnixConnector, WSMsgType, web

from agent.api.containers.stdio import terminal_size
from agent.api.containers.websocket import Websocket
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer


async def echo(call: Call) -> web.StreamResponse:
    socket = await Websocket.open(call)
    while data := await socket.read():
        await socket.write(data)
    return await socket.close()


async def size(call: Call) -> web.StreamResponse:
    return call.json(terminal_size(call))


def routes() -> Router:
    router = Router()
    router.add("GET", "/ws", echo, stream=True)
    router.add("GET", "/size", size)
    return router


@asynccontextmanager
async def connected(directory: Path) -> AsyncIterator[ClientSession]:
    async with EngineServer(routes()) as server:
        await server.serve_unix(directory / "s.sock")
        async with ClientSession(connector=UnixConnector(str(directory / "s.sock"))) as client:
            yield client


@pytest.mark.parametrize(("path", "kind"), [("v1.27", "TEXT"), ("v1.44", "BINARY")])
async def test_message_type_depends_on_api_version(
    tmp_path: Path, path: str, kind: str
) -> None:
    async with (
        connected(tmp_path) as client,
        client.ws_connect(f"http://d/{path}/ws") as socket,
    ):
        await socket.send_str("in")
        first = await socket.receive()
        assert (first.type, first.data) == (
            WSMsgType[kind],
            "in" if kind == "TEXT" else b"in",
        )
        await socket.send_bytes(b"out")
        assert (await socket.receive()).data in ("out", b"out")


async def test_request_without_upgrade_is_rejected(tmp_path: Path) -> None:
    async with connected(tmp_path) as client, client.get("http://d/ws") as response:
        assert response.status == 400
        assert "websocket" in await response.text()


@pytest.mark.parametrize(
    ("query", "said"),
    [
        ("h=40&w=80", "[40,80]"),
        ("w=80", 'invalid resize height \\"\\": invalid syntax'),
        ("h=40&w=x", 'invalid resize width \\"x\\": invalid syntax'),
        ("h=-1&w=80", 'invalid resize height \\"-1\\": value out of range'),
        ("h=40&w=4294967296", 'invalid resize width \\"4294967296\\": value out of range'),
    ],
)
async def test_terminal_size_is_parsed_and_validated(
    tmp_path: Path, query: str, said: str
) -> None:
    async with connected(tmp_path) as client, client.get(f"http://d/size?{query}") as response:
        assert said in await response.text()
        assert response.status == (200 if said.startswith("[") else 400)
