"""A forwarding server between a client and another server, on real sockets."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import (
    CALLER,
    caller_headers,
    current_caller,
    encode_caller,
    forwarded_caller,
)
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.engine_http.unix_client import UnixClient
from shoal.model.access.audit import Caller, CallerKind

OWNER = Caller(kind=CallerKind.USER, name="owner", via="socket")
OTHER = Caller(kind=CallerKind.PERSON, name="other", via="dashboard")
LARGE = 40 << 20


def request(path: str, body: str = "", field: str = "") -> bytes:
    length = f"Content-Length: {len(body)}\r\n"
    return f"POST {path} HTTP/1.1\r\nHost: d\r\n{field}{length}\r\n{body}".encode()


class Servers:
    """A front server that forwards everything to a back server, and a client of it."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.client = UnixClient("the back server", directory / "back", caller_headers)
        self.written = 0
        self.begun, self.may_answer, self.left = (asyncio.Event() for _ in range(3))

    @asynccontextmanager
    async def front(self) -> AsyncIterator[None]:
        router = Router()
        router.add("POST", "/{rest*}", self._forward, stream=True)
        async with EngineServer(router, identify=self._identify) as server:
            await server.serve_unix(self.directory / "front")
            self.reader, self.writer = await asyncio.open_unix_connection(
                self.directory / "front"
            )
            yield

    @asynccontextmanager
    async def back(self) -> AsyncIterator[None]:
        router = Router()
        router.add("POST", "/echo", self._echo)
        router.add("POST", "/slow", self._slow, stream=True)
        router.add("POST", "/large", self._large, stream=True)
        router.add("POST", "/broken", self._broken, stream=True)
        async with EngineServer(router, identify=forwarded_caller) as server:
            await server.serve_unix(self.directory / "back")
            yield

    async def ask(self, data: bytes) -> bytes:
        self.writer.write(data)
        return await self.answer()

    async def answer(self) -> bytes:
        """The body of the next answer, which is one line of JSON."""
        head = await self.reader.readuntil(b"\r\n\r\n")
        [length] = re.findall(rb"Content-Length: (\d+)", head)
        assert b"Api-Version: " in head
        return (await self.reader.readexactly(int(length))).strip(b'"\n')

    async def _identify(self, call: Call) -> Caller:
        return await forwarded_caller(call) if CALLER in call.request.headers else OWNER

    async def _forward(self, call: Call) -> web.StreamResponse:
        return await reverse_proxy.forward(call, self.client, body=await call.raw_body())

    async def _echo(self, call: Call) -> web.StreamResponse:
        return call.json(f"{current_caller().name} {len(await call.raw_body())}")

    async def _slow(self, call: Call) -> web.StreamResponse:
        self.begun.set()
        try:
            await self.may_answer.wait()
        finally:
            self.left.set()
        return call.json("slow")

    async def _large(self, call: Call) -> web.StreamResponse:
        stream = await call.stream("text/plain")
        while self.written < LARGE:
            await stream.write(b"x" * (1 << 16))
            self.written += 1 << 16
        return stream.response

    async def _broken(self, call: Call) -> web.StreamResponse:
        await (await call.stream("text/plain")).write(b"a part")
        raise ConnectionResetError


@pytest.fixture
async def proxy(tmp_path: Path) -> AsyncIterator[Servers]:
    """Both servers, with a pooled connection between them."""
    servers = Servers(tmp_path)
    async with servers.back(), servers.front():
        assert await servers.ask(request("/echo")) == b"owner 0"
        yield servers
        servers.writer.close()


async def test_requests_are_forwarded_with_their_caller(
    proxy: Servers,
) -> None:
    for size in range(3):
        assert await proxy.ask(request("/echo", "x" * size)) == b"owner %d" % size


async def test_http_1_0_client_gets_no_chunks(proxy: Servers) -> None:
    proxy.writer.write(request("/broken").replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert (await proxy.reader.read()).endswith(b"\r\n\r\na part")


async def test_caller_header_applies_to_one_request_only(
    proxy: Servers,
) -> None:
    named = request("/echo", field=f"{CALLER}: {encode_caller(OTHER)}\r\n")
    assert await proxy.ask(named) == b"other 0"
    assert await proxy.ask(request("/echo")) == b"owner 0"


async def test_request_may_be_split_at_any_byte(proxy: Servers) -> None:
    """Its body looks like a request, and must never be taken for one."""
    body = request("/slow").decode()
    whole = request("/echo", body)
    for cut in range(len(whole) - 1, 0, -1):
        proxy.writer.write(whole[:cut])
        for _ in range(3):  # the server reads the first piece
            await asyncio.sleep(0)
        assert await proxy.ask(whole[cut:]) == b"owner %d" % len(body)
        assert await proxy.ask(request("/echo")) == b"owner 0"
    assert not proxy.begun.is_set()


@pytest.mark.parametrize("more", [1, 3])
async def test_pipelined_requests_are_answered_in_order(proxy: Servers, more: int) -> None:
    proxy.writer.write(request("/slow"))
    await proxy.begun.wait()
    for size in range(more):
        proxy.writer.write(request("/echo", "x" * size))
        for _ in range(20):  # time enough to overtake
            await asyncio.sleep(0)
    proxy.may_answer.set()
    answers = [await proxy.answer() for _ in range(1 + more)]
    assert answers == [b"slow", *(b"owner %d" % size for size in range(more))]


async def test_client_disconnect_cancels_the_request(proxy: Servers) -> None:
    proxy.writer.write(request("/slow"))
    await proxy.begun.wait()
    proxy.writer.close()
    await proxy.left.wait()


async def test_slow_client_slows_down_the_server(proxy: Servers) -> None:
    proxy.writer.write(request("/large"))
    end = await proxy.reader.read(1)
    for _ in range(1000):
        await asyncio.sleep(0)
    assert proxy.written < LARGE / 8
    while not end.endswith(b"\r\n0\r\n\r\n"):
        end = end[-8:] + await proxy.reader.read(1 << 20)
    assert await proxy.ask(request("/echo")) == b"owner 0"


async def test_truncated_response_closes_the_client_connection(proxy: Servers) -> None:
    proxy.writer.write(request("/broken"))
    assert (await proxy.reader.read()).endswith(b"a part\r\n")


async def test_client_connection_survives_an_unavailable_server(
    tmp_path: Path,
) -> None:
    servers = Servers(tmp_path)
    servers.client.stop_waiting()
    async with servers.front():
        assert b"the back server does not respond" in await servers.ask(request("/echo"))
        async with servers.back():
            assert await servers.ask(request("/echo")) == b"owner 0"
        servers.writer.close()


async def test_stopping_proxy_finishes_the_response(tmp_path: Path) -> None:
    servers = Servers(tmp_path)
    async with servers.back():
        async with servers.front():
            await servers.ask(request("/echo"))
            servers.writer.write(request("/slow"))
            await servers.begun.wait()
            asyncio.get_running_loop().call_later(0.05, servers.may_answer.set)
        assert await servers.answer() == b"slow"
        assert await servers.reader.read() == b""
        servers.writer.close()
