"""Keep-alive connections for cluster requests: client to agent, and agent to manager."""

import asyncio
import gc
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from agent.api.cluster import ClusterGateway, add_routes
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.response_parser import BodyDecoder, parse_head
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.engine_http.unix_client import UnixClient
from tests.unit.agent.api.containers.test_remote_containers import Node

LARGE = 40 << 20
PATIENCE = 20
OFTEN = 50


class Manager:
    """A fake manager that records its connections and handled requests."""

    def __init__(self) -> None:
        self.connections: set[object] = set()
        self.done: list[str] = []
        self.often = asyncio.Event()
        self.following = asyncio.Event()
        self.left = asyncio.Event()
        self.written = 0

    def router(self) -> Router:
        router = Router()
        router.add("GET", "/nodes", self.answer)
        router.add("POST", "/services/create", self.answer)
        router.add("GET", "/services/x/logs", self.follow, stream=True)
        router.add("GET", "/events", self.follow, stream=True)
        router.add("GET", "/configs", self.large, stream=True)
        return router

    async def answer(self, call: Call) -> web.StreamResponse:
        self.connections.add(call.request.protocol)
        self.done.append((await call.raw_body()).decode())
        if not len(self.done) % OFTEN:
            self.often.set()
        return call.json({"path": call.path})

    async def follow(self, call: Call) -> web.StreamResponse:
        stream = await call.stream("text/plain")
        await stream.write(b"a line")
        self.following.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.left.set()
        return stream.response

    async def large(self, call: Call) -> web.StreamResponse:
        stream = await call.stream("application/json")
        while self.written < LARGE:
            await stream.write(b"x" * (1 << 16))
            self.written += 1 << 16
        return stream.response


@asynccontextmanager
async def agent(directory: Path) -> AsyncIterator[Path]:
    router, gateway = (
        Router(),
        ClusterGateway(directory / "manager.sock", Node(manager=True), Node(manager=True)),
    )
    add_routes(router, gateway)
    async with asyncio.timeout(PATIENCE), EngineServer(router) as server:
        await server.serve_unix(directory / "agent.sock")
        yield directory / "agent.sock"


@asynccontextmanager
async def serving(directory: Path, manager: Manager) -> AsyncIterator[None]:
    async with EngineServer(manager.router()) as server:
        await server.serve_unix(directory / "manager.sock")
        yield


class Client:
    """A client that reuses one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def ask(self, method: str, path: str, body: str = "") -> bytes:
        """Return the whole response, keeping the connection open."""
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        self.writer.write(f"{method} {path} HTTP/1.1\r\nHost: d\r\n{length}\r\n{body}".encode())
        answer = await self.reader.readuntil(b"\r\n\r\n")
        decoder = BodyDecoder(parse_head(answer), method)
        while not decoder.ended:
            piece = await self.reader.read(1 << 16)
            assert piece, f"closed after {answer!r}"
            decoder.feed(piece)
            answer += piece
        return answer


@asynccontextmanager
async def client(socket: Path) -> AsyncIterator[Client]:
    made = Client(*await asyncio.open_unix_connection(socket))
    try:
        yield made
    finally:
        made.writer.close()


async def test_client_and_manager_connections_are_reused(tmp_path: Path) -> None:
    manager = Manager()
    async with serving(tmp_path, manager), agent(tmp_path) as socket, client(socket) as one:
        for _ in range(3):
            assert b"200 OK" in await one.ask("GET", "/v1.50/nodes")
            assert b"200 OK" in await one.ask("POST", "/services/create", "{}")
            assert b"404 Not Found" in await one.ask("GET", "/nodes/nowhere/else")
        assert len(manager.connections) == 1
        assert manager.done == ["", "{}"] * 3


async def test_connection_close_and_http_1_0_close_the_connection(tmp_path: Path) -> None:
    async with serving(tmp_path, Manager()), agent(tmp_path) as socket:
        for said in (b"HTTP/1.1\r\nConnection: close\r\n", b"HTTP/1.0\r\n"):
            reader, writer = await asyncio.open_unix_connection(socket)
            writer.write(b"GET /nodes " + said + b"Host: d\r\n\r\n")
            assert (await reader.read()).endswith(b'{"path":"/nodes"}\n')
            writer.close()


async def test_client_disconnect_cancels_the_handler(tmp_path: Path) -> None:
    manager = Manager()
    async with serving(tmp_path, manager), agent(tmp_path) as socket:
        async with client(socket) as one:
            one.writer.write(b"GET /services/x/logs?follow=1 HTTP/1.1\r\nHost: d\r\n\r\n")
            await manager.following.wait()
            assert not manager.left.is_set()
        await manager.left.wait()


async def test_slow_client_does_not_block_others_or_fill_buffers(tmp_path: Path) -> None:
    manager = Manager()
    async with (
        serving(tmp_path, manager),
        agent(tmp_path) as socket,
        client(socket) as slow,
        client(socket) as other,
    ):
        slow.writer.write(b"GET /configs HTTP/1.1\r\nHost: d\r\n\r\n")
        await slow.reader.read(1)
        for _ in range(50):
            assert b"200 OK" in await other.ask("GET", "/nodes")
        assert manager.written < LARGE / 8
        while manager.written < LARGE:
            assert await slow.reader.read(1 << 20)


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_manager_restart_loses_no_request(tmp_path: Path, method: str) -> None:
    manager = Manager()
    path = "/nodes" if method == "GET" else "/services/create"
    async with agent(tmp_path) as socket, client(socket) as one:
        for _ in range(3):
            async with serving(tmp_path, manager):
                assert b"200 OK" in await one.ask(method, path, "{}")
                assert b"200 OK" in await one.ask(method, path, "{}")
        async with asyncio.TaskGroup() as group:
            asked = group.create_task(one.ask(method, path, "{}"))  # while there is no manager
            await asyncio.sleep(0)
            async with serving(tmp_path, manager):
                assert b"200 OK" in await asked
        assert manager.done == ["{}"] * 7


class Dying:
    """A fake manager that aborts each connection, before or after reading it."""

    def __init__(self, *, reads: bool) -> None:
        self.reads = reads
        self.count = 0
        self.met = asyncio.Event()

    async def __call__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.count += 1
        self.met.set()
        if self.reads:
            await reader.readuntil(b"{}")
        writer.transport.abort()


async def test_request_read_by_dying_manager_is_not_retried(tmp_path: Path) -> None:
    dying = Dying(reads=True)
    async with agent(tmp_path) as socket, client(socket) as one:
        async with await asyncio.start_unix_server(dying, tmp_path / "manager.sock"):
            answer = await one.ask("POST", "/services/create", "{}")
        assert b"503 " in answer
        assert b"the change may have happened" in answer
        assert dying.count == 1


async def test_request_unread_by_dying_manager_is_retried(tmp_path: Path) -> None:
    dying, manager = Dying(reads=False), Manager()
    async with (
        agent(tmp_path) as socket,
        client(socket) as one,
        asyncio.TaskGroup() as group,
    ):
        async with await asyncio.start_unix_server(dying, tmp_path / "manager.sock"):
            asked = group.create_task(one.ask("POST", "/services/create", "{}"))
            await dying.met.wait()
        async with serving(tmp_path, manager):
            assert b"200 OK" in await asked
        assert manager.done == ["{}"]


async def test_requests_during_restarts_run_exactly_once(tmp_path: Path) -> None:
    manager = Manager()
    answered: list[str] = []

    async def ask(socket: Path, name: str) -> None:
        async with client(socket) as one:
            for number in range(100):
                body = f"{name}{number}"
                assert b"200 OK" in await one.ask("POST", "/services/create", body)
                answered.append(body)

    async with agent(tmp_path) as socket, asyncio.TaskGroup() as group:
        for name in "abcdefgh":
            group.create_task(ask(socket, name))
        while len(manager.done) < 800:
            manager.often.clear()
            async with serving(tmp_path, manager):
                await manager.often.wait()
    assert sorted(manager.done) == sorted(answered)


async def test_event_stream_leaks_no_connection(tmp_path: Path) -> None:
    manager = Manager()
    gateway = ClusterGateway(tmp_path / "manager.sock", Node(manager=True), Node(manager=True))
    async with asyncio.timeout(PATIENCE), serving(tmp_path, manager):
        async with gateway.events({}):
            await manager.following.wait()
        await manager.left.wait()
        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            gc.collect()
        assert [
            str(warning.message) for warning in said if warning.category is ResourceWarning
        ] == []


@pytest.mark.slow
@pytest.mark.parametrize("is_open", [True, False], ids=["kept", "new"])
@pytest.mark.parametrize("turns", range(10))
async def test_stopping_manager_handles_request_or_leaves_it_unread(
    tmp_path: Path, turns: int, is_open: bool
) -> None:
    manager, pool = Manager(), UnixClient("the manager", tmp_path / "manager.sock")
    request = Request("POST", "/services/create", body=b"{}")

    async def ask(after_turns: int) -> int:
        for _ in range(after_turns):
            await asyncio.sleep(0)
        return (await pool.fetch(request))[0]

    async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as group:
        async with serving(tmp_path, manager):
            if is_open:
                await ask(0)
            asked = group.create_task(ask(turns))
            for _ in range(5):
                await asyncio.sleep(0)
        async with serving(tmp_path, manager):
            assert await asked == 200
    assert len(manager.done) == 1 + is_open
