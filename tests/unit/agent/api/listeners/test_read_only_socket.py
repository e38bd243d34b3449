"""The read-only socket: which requests it serves, and that it blocks all others."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, aclosing
from pathlib import Path

import pytest
from aiohttp import ClientPayloadError, ClientResponse, ClientSession, UnixConnector, web
from yarl import URL

from agent.api.listeners.read_only_socket import ReadOnlyApi
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer

NAMES = ("networks", "volumes", "services", "tasks", "nodes", "secrets")
ANSWERED = (
    *("/_ping", "/version", "/info", "/events", "/system/df", "/v1.44/containers/json"),
    *(f"/containers/web/{what}" for what in ("json", "logs", "top", "changes")),
    *("/exec/e/json", "/images/json", "/images/reg.example:5000/a/b:1/json"),
    *("/images/a/history", "/services/s/logs", "/tasks/t/logs"),
    *(f"/{name}" for name in NAMES),
    *(f"/{name}/one" for name in NAMES),
)
REFUSED = (
    *("/swarm", "/swarm/unlockkey", "/v1.44/swarm", "//swarm", "/configs", "/configs/c"),
    *(f"/containers/web/{what}" for what in ("export", "archive", "attach/ws")),
    *("/images/get", "/images/a/get", "/distribution/a/json", "/plugins", "/session"),
    *("/services/../swarm", "/services/%2e%2e/swarm", "/services/%2Fswarm"),
    *("/services/s/%2e%2e/%2e%2e/swarm", "/networks/n/connect", "/containers/json/"),
    *("/containers/web/export?a=/json", "/containers/json/export", "/swarm?a=/nodes"),
    "/containers/web/top?ps_args=-o+pid,args%3DUSER",
    *("/shoal/versions", "/shoal/v1/apps", "/shoal/v1/apps/a/history", "/shoal/v1/ingress"),
)


SECRET = {"Config": {"Env": ["TOKEN=hush"]}}


async def answer(call: Call) -> web.StreamResponse:
    return call.json(SECRET)


async def lines(call: Call) -> web.StreamResponse:
    stream = await call.stream("application/json")
    for _ in range(3):
        await stream.json(SECRET)
    return stream.response


async def log_of(call: Call) -> web.StreamResponse:
    stream = await call.stream("application/vnd.docker.raw-stream")
    await stream.write(b'{"Env": half of a line')
    return stream.response


async def broken(call: Call) -> web.StreamResponse:
    stream = await call.stream("application/json")
    await stream.write(b'[{"Env":["TOKEN=hu')
    return stream.response


class Follower:
    """Streams forever, and records when the client disconnects."""

    def __init__(self) -> None:
        self.left = asyncio.Event()

    async def __call__(self, call: Call) -> web.StreamResponse:
        stream = await call.stream("application/json")
        await stream.json(SECRET)
        try:
            await asyncio.Event().wait()
        finally:
            self.left.set()
        return stream.response


Ask = Callable[[str, str], AbstractAsyncContextManager[ClientResponse]]


@pytest.fixture
def follower() -> Follower:
    return Follower()


@pytest.fixture
async def ask(tmp_path: Path, follower: Follower) -> AsyncIterator[Ask]:
    """The read-only socket, in front of an API that knows every path."""
    router = Router()
    router.add("GET", "/events", lines, stream=True)
    router.add("GET", "/containers/{id}/stats", follower, stream=True)
    router.add("GET", "/containers/{id}/logs", log_of, stream=True)
    router.add("GET", "/containers/broken/json", broken, stream=True)
    for known in ("GET", "HEAD", "POST", "PUT", "DELETE"):
        router.add(known, "/{rest*}", answer)
    connector = UnixConnector(str(tmp_path / "s.sock"))
    reading = ReadOnlyApi(tmp_path / "whole.sock")
    async with (
        EngineServer(router) as whole,
        aclosing(reading),
        EngineServer(reading.router()) as server,
        ClientSession(connector=connector) as client,
    ):
        await whole.serve_unix(tmp_path / "whole.sock")
        await server.serve_unix(tmp_path / "s.sock")
        yield lambda method, path: client.request(method, URL(f"http://d{path}", encoded=True))


async def status(ask: Ask, method: str, path: str) -> int:
    async with ask(method, path) as response:
        assert b"hush" not in await response.read()
        return response.status


async def test_read_requests_are_served_and_writes_are_forbidden(ask: Ask) -> None:
    for path in ANSWERED:
        assert await status(ask, "GET", path) == 200, path
        assert await status(ask, "HEAD", path) == 200, path
        for method in ("POST", "PUT", "DELETE"):
            assert await status(ask, method, path) == 403, path


async def test_sensitive_routes_and_path_tricks_are_forbidden(ask: Ask) -> None:
    for path in REFUSED:
        assert await status(ask, "GET", path) == 403, path


async def test_secrets_are_masked_in_streams_too(ask: Ask) -> None:
    async with ask("GET", "/v1.44/events?since=1") as response:
        assert response.headers["Api-Version"]
        assert await response.read() == b'{"Config":{"Env":["TOKEN=xxxxx"]}}\r\n' * 3


async def test_client_disconnect_cancels_the_handler(ask: Ask, follower: Follower) -> None:
    async with ask("GET", "/containers/web/stats") as response:
        assert b"xxxxx" in await response.content.readline()
        assert not follower.left.is_set()
    await follower.left.wait()


async def test_logs_pass_through_unmodified(ask: Ask) -> None:
    async with ask("GET", "/containers/web/logs?stdout=1") as response:
        assert await response.read() == b'{"Env": half of a line'


async def test_truncated_json_aborts_the_response(ask: Ask) -> None:
    async with ask("GET", "/containers/broken/json") as response:
        with pytest.raises(ClientPayloadError):
            await response.read()
