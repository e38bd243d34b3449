"""Lists of any length are streamed as one JSON array, generated on demand."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiohttp import ClientSession, UnixConnector, web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer

LARGE = 200 << 10


class Lists:
    """Serves lists of `n` elements with `of` characters each."""

    def __init__(self) -> None:
        self.made = 0

    async def answer(self, call: Call) -> web.StreamResponse:
        return await call.json_list(self._elements(call.number("n", 0), call.number("of", 0)))

    def _elements(self, number: int, size: int) -> Iterator[bytes]:
        for index in range(number):
            self.made += 1
            yield json.dumps([index, "x" * size]).encode()


@pytest.mark.parametrize(
    ("number", "size", "has_length"),
    [(0, 0, True), (1, 5, True), (500, 1000, True), (1, LARGE, True), (20, LARGE, False)],
)
async def test_whole_list_is_sent_with_length_or_chunked(
    tmp_path: Path, number: int, size: int, has_length: bool
) -> None:
    router = Router()
    router.add("GET", "/list", Lists().answer, stream=True)
    async with asyncio.timeout(10), EngineServer(router) as server:
        await server.serve_unix(tmp_path / "s")
        async with (
            ClientSession(connector=UnixConnector(str(tmp_path / "s"))) as client,
            client.get(f"http://d/list?n={number}&of={size}") as answer,
        ):
            assert [index for index, _ in await answer.json()] == list(range(number))
            assert (answer.content_length is not None) is has_length


async def test_elements_are_not_generated_while_client_does_not_read(tmp_path: Path) -> None:
    lists, router = Lists(), Router()
    router.add("GET", "/list", lists.answer, stream=True)
    async with asyncio.timeout(10), EngineServer(router) as server:
        await server.serve_unix(tmp_path / "s")
        reader, writer = await asyncio.open_unix_connection(tmp_path / "s")
        writer.write(f"GET /list?n=300&of={LARGE} HTTP/1.1\r\nHost: d\r\n\r\n".encode())
        await reader.readuntil(b"\r\n\r\n")
        for _ in range(100):
            await asyncio.sleep(0)
        assert lists.made < 20
        writer.close()
