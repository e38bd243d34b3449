"""Reads that are sent together: each gets its own response, and none a stale one."""

import asyncio
from contextlib import aclosing

import pytest
from aiohttp import web

from shoal.cli.client.api import Client
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.errors import NotFound, Unavailable


class Server:
    """Answers with the number of writes so far, in the way that the path names."""

    def __init__(self):
        self.writes = 0
        self.requests = []
        self.connections = set()
        self.is_held = asyncio.Event()
        self.released = asyncio.Event()

    async def read(self, call):
        name = call.parts["name"]
        self.requests.append(name)
        self.connections.add(call.request.transport)
        body = f'["{name}", {self.writes}]'.encode()
        if name == "missing":
            raise NotFound("no such thing")
        if name == "down":
            raise Unavailable("no quorum")
        if name == "held":
            self.is_held.set()
            await self.released.wait()
        response = web.Response(body=body + b" " * (300_000 if name == "large" else 0))
        if name == "chunked":
            response.enable_chunked_encoding()
        if name == "closing":
            response.force_close()
        return response

    async def write(self, call):
        self.writes += 1
        self.connections.add(call.request.transport)
        return call.empty(204)


@pytest.fixture
def server():
    return Server()


@pytest.fixture
async def client(server, tmp_path_factory):
    router, socket = Router(), tmp_path_factory.mktemp("api") / "s"
    router.add("GET", "/{name}", server.read)
    router.add("POST", "/a", server.write)
    async with EngineServer(router) as engine, aclosing(Client("there", str(socket))) as made:
        await engine.serve_unix(socket)
        yield made
        server.released.set()


@pytest.mark.parametrize("name", ["plain", "chunked", "large", "closing"])
async def test_each_read_gets_its_own_response(client, server, name):
    client.read_ahead("/a", f"/{name}", "/b")
    for wanted in ("a", name, "b", "after"):
        assert await client.get(f"/{wanted}", list) == [wanted, 0]
    assert len(server.connections) == (2 if name == "closing" else 1)


async def test_error_is_raised_only_by_the_read_that_it_answers(client, server):
    client.read_ahead("/missing", "/a", "/missing", "/b")
    with pytest.raises(NotFound, match="no such thing"):
        await client.get("/missing", list)
    assert await client.get("/b", list) == ["b", 0]
    assert server.requests == ["missing", "a", "missing", "b"]


async def test_read_after_a_write_is_sent_again(client, server):
    client.read_ahead("/a", "/b")
    await client.get("/a", list)
    await client.send("POST", "/a")
    assert await client.get("/b", list) == ["b", 1]
    assert len(server.connections) == 1


async def test_write_of_another_task_neither_waits_nor_leaves_stale_responses(client, server):
    client.read_ahead("/held", "/b")
    async with asyncio.TaskGroup() as group:
        group.create_task(client.get("/held", list))
        await server.is_held.wait()
        await client.send("POST", "/a")
        server.released.set()
    server.writes += 1
    assert await client.get("/b", list) == ["b", 2]


async def test_slow_response_that_is_not_needed_delays_nothing(client):
    client.read_ahead("/a", "/held")
    assert await client.get("/a", list) == ["a", 0]
    await client.aclose()


async def test_request_after_an_outage_does_not_wait_for_the_other_reads(client):
    client.read_ahead("/down", "/held")
    with pytest.raises(Unavailable, match="no quorum"):
        await client.get("/down", list)
    assert await client.get("/b", list) == ["b", 0]


async def test_cancelled_read_leaves_no_response_for_the_next(client, server):
    client.read_ahead("/a", "/held", "/b")
    await client.get("/a", list)
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(client.get("/held", list))
        await asyncio.sleep(0)
        await server.is_held.wait()
        reading.cancel()
    assert await client.get("/b", list) == ["b", 0]


async def test_more_reads_than_one_pipeline_holds_are_all_answered(client):
    names = [str(number) for number in range(40)]
    client.read_ahead(*(f"/{name}" for name in names))
    assert [(await client.get(f"/{name}", list))[0] for name in names] == names
