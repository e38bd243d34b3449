"""The clients against servers on real sockets that send scripted bytes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, closing
from pathlib import Path

import pytest

from shoal.common.engine_http.blocking_client import try_get
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.unix_client import UnixClient
from shoal.model.errors import InvalidArgument, NotFound, Unavailable

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

END = b"\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
GET = Request("GET", "/")


@asynccontextmanager
async def serving(path: Path, *handlers: Handler) -> AsyncIterator[UnixClient]:
    """Serve one connection with each handler, in order; all of them must be used."""
    waiting = list(handlers)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await waiting.pop(0)(reader, writer)

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            group.create_task(serve(reader, writer))

        with closing(await asyncio.start_unix_server(accept, path / "s")):
            async with aclosing(UnixClient("the server", path / "s")) as client:
                yield client
    assert not waiting


def replies(*responses: bytes, closes: bool = False) -> Handler:
    """Send a response to each request; then close, or wait for the client to close."""

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for response in responses:
            await reader.readuntil(END)
            writer.write(response)
        if not closes:
            assert await reader.read() == b""

    return handle


async def endless() -> AsyncIterator[bytes]:
    while True:
        yield bytes(1 << 16)


@pytest.mark.parametrize(
    "head",
    [
        b"HTTP/1.1 101 UPGRADED\r\nUpgrade: tcp",
        b"HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.raw-stream",
    ],
)
async def test_hijack_keeps_early_output_and_half_closes(tmp_path: Path, head: bytes) -> None:
    """https://github.com/docker/docker-py/issues/2466."""

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(END)
        writer.write(head + END + b"early ")
        writer.write(await reader.read())

    async with (
        serving(tmp_path, handle) as client,
        client.send(Request("POST", "/", upgrade="tcp")) as response,
    ):
        assert response.hijacked is not None
        reader, writer = response.hijacked
        writer.write(b"input")
        writer.write_eof()
        assert await reader.read() == b"early input"


@pytest.mark.parametrize("turns", range(6))
async def test_stale_connection_does_not_fail_a_post(tmp_path: Path, turns: int) -> None:
    """https://github.com/lablup/backend.ai/issues/11233."""
    writers: list[asyncio.StreamWriter] = []

    async def first(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        await replies(OK)(reader, writer)

    async with serving(tmp_path, first, replies(OK)) as client:
        await client.fetch(GET)
        writers[0].close()
        for _ in range(turns):  # the client may or may not have noticed
            await asyncio.sleep(0)
        assert await client.fetch(Request("POST", "/")) == (200, b"ok")


async def test_get_is_repeated_once_and_post_never(tmp_path: Path) -> None:
    dies = replies(b"", closes=True)
    async with serving(tmp_path, dies, dies, dies, dies, replies(OK)) as client:
        with pytest.raises(Unavailable, match="the change may have happened"):
            await client.fetch(Request("POST", "/"))
        with pytest.raises(Unavailable, match="the server does not respond"):
            await client.fetch(GET)
        assert await client.fetch(GET) == (200, b"ok")


@pytest.mark.parametrize(
    ("method", "head"),
    [
        ("HEAD", b"200 OK\r\nContent-Length: 5"),
        ("HEAD", b"200 OK\r\nTransfer-Encoding: chunked"),
        ("POST", b"204 No Content"),
        ("POST", b"304 Not Modified\r\nContent-Length: 5"),
        ("GET", b"100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 204 No Content"),
    ],
)
async def test_response_without_body_ends_at_its_head(
    tmp_path: Path, method: str, head: bytes
) -> None:
    """https://github.com/fussybeaver/bollard/pull/228."""
    async with serving(tmp_path, replies(b"HTTP/1.1 " + head + END, OK)) as client:
        assert (await client.fetch(Request(method, "/")))[1] == b""
        assert await client.fetch(GET) == (200, b"ok")


async def test_body_after_a_head_response_is_not_the_next_response(tmp_path: Path) -> None:
    async with serving(tmp_path, replies(OK), replies(OK)) as client:
        assert await client.fetch(Request("HEAD", "/")) == (200, b"")
        assert await client.fetch(GET) == (200, b"ok")


async def test_unread_body_closes_the_connection(tmp_path: Path) -> None:
    async with serving(tmp_path, replies(CHUNKED + b"2\r\na\n\r\n"), replies(OK)) as client:
        async with client.send(GET) as response:
            assert await anext(response.lines()) == b"a\n"
        assert await client.fetch(GET) == (200, b"ok")


@pytest.mark.parametrize("sent", [OK[:10], OK[:-1], CHUNKED, CHUNKED + b"2\r\nok\r\n0\r\n"])
async def test_truncated_response_is_an_error(tmp_path: Path, sent: bytes) -> None:
    """https://github.com/docker/for-mac/issues/5059."""
    async with serving(tmp_path, replies(sent, closes=True)) as client:
        with pytest.raises(Unavailable, match="the connection to the server was lost"):
            await client.fetch(GET)


async def test_body_over_the_limit_is_an_error(tmp_path: Path) -> None:
    async with serving(tmp_path, replies(OK)) as client:
        with pytest.raises(Unavailable, match="too long"):
            await client.fetch(GET, limit=1)


@pytest.mark.parametrize("closes", [True, False])
async def test_early_error_is_reported_during_an_upload(tmp_path: Path, closes: bool) -> None:
    """https://github.com/docker/docker-py/issues/1808."""
    finished = asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(END)
        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 12\r\n\r\nno such path")
        if not closes:
            await finished.wait()

    async with serving(tmp_path, handle) as client:
        async with client.send(Request("PUT", "/", body=endless())) as response:
            error = await response.error()
        finished.set()
    assert (type(error), str(error)) == (NotFound, "no such path")


async def test_empty_piece_does_not_end_an_upload(tmp_path: Path) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for piece in (b"a", b"", b"bc"):
            yield piece

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert b"Transfer-Encoding: chunked" in await reader.readuntil(END)
        assert await reader.readuntil(END) == b"1\r\na\r\n2\r\nbc\r\n0\r\n\r\n"
        writer.write(OK)

    async with serving(tmp_path, handle) as client:
        assert await client.fetch(Request("PUT", "/", body=pieces())) == (200, b"ok")


async def test_failing_upload_raises_its_error_and_sends_no_last_chunk(tmp_path: Path) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield b"a"
        raise InvalidArgument("bad archive")

    async def handle(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        assert (await reader.read()).endswith(END + b"1\r\na\r\n")

    async with serving(tmp_path, handle) as client:
        with pytest.raises(InvalidArgument, match="bad archive"):
            await client.fetch(Request("PUT", "/", body=pieces()))


@pytest.mark.looptime
async def test_stop_waiting_fails_a_waiting_request(tmp_path: Path) -> None:
    client, loop = UnixClient("the server", tmp_path / "s"), asyncio.get_running_loop()
    stop = loop.call_later(1, client.stop_waiting)
    with pytest.raises(Unavailable, match="the server does not respond"):
        await client.fetch(GET)
    assert loop.time() == pytest.approx(stop.when(), abs=0.1)


@pytest.mark.parametrize(
    ("sent", "body"),
    [(OK, b"ok"), (OK[:-1], None), (OK.replace(b"200", b"503"), None), (b"junk\r\n", None)],
)
async def test_blocking_client_returns_only_a_complete_success(
    tmp_path: Path, sent: bytes, body: bytes | None
) -> None:
    assert try_get(tmp_path / "s", "/", 20) is None
    async with serving(tmp_path, replies(sent, closes=True)):
        assert await asyncio.to_thread(try_get, tmp_path / "s", "/", 20) == body
