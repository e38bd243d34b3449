"""Requests wait while a service's only task is replaced, in a real Traefik."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace

from agent.ingress.request_holding import HeldConnections
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.errors import Unavailable
from shoal.model.objects import UpdateProgress, UpdateStatus
from shoal.model.states import UpdateState
from tests.builders import at, make_task
from tests.integration.ingress.test_traefik import Traefik, started
from tests.polling import until
from tests.unit.manager.ingress.apps import Apps, labelled

LABELS = {
    "routers.web.middlewares": "prefix",
    "routers.web.entrypoints": "web",
    "middlewares.prefix.addprefix.prefix": "/v1",
}


class Site:
    """A service at http://web.test that is updating and has no task."""

    def __init__(self, traefik: Traefik, held: HeldConnections, session: aiohttp.ClientSession):
        self.traefik, self.held, self.session = traefik, held, session
        self.received: list[str] = []
        self.may_answer = asyncio.Event()
        self.may_answer.set()
        self.apps = Apps()

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        self.received.append(request.path)
        await self.may_answer.wait()
        if "Upgrade" in request.headers:
            websocket = web.WebSocketResponse()
            await websocket.prepare(request)
            await websocket.send_str(await websocket.receive_str())
            return websocket
        size = sum([len(chunk) async for chunk in request.content.iter_any()])
        return web.json_response({"size": size, **request.headers})

    async def begin_update(self, port: int) -> None:
        self.service = self.apps.add(labelled(f"web{port}", f"web.test:{port}", LABELS), ())
        await self.set_state(UpdateState.UPDATING)

    async def set_state(self, state: UpdateState) -> None:
        self.apps.view.put(
            replace(
                self.service,
                update=UpdateProgress(spec_version=1, total=1),
                update_status=UpdateStatus(state=state, started_at=at(0)),
            )
        )
        await self.load()

    async def start_task(self) -> None:
        self.apps.view.put(make_task("new", self.service, node="n2", addresses=("127.0.0.1",)))
        await self.load()

    async def load(self) -> None:
        self.held.update(self.apps.table().routing)
        await self.traefik.load(self.apps)

    async def ask(self, path: str, body: bytes | None = None) -> tuple[int, Any]:
        method = "GET" if body is None else "POST"
        async with self.session.request(method, path, data=body) as response:
            return response.status, await (response.json() if response.ok else response.text())

    async def chat(self) -> str:
        async with self.session.ws_connect("/chat") as websocket:
            await websocket.send_str("hello")
            return await websocket.receive_str()


@pytest.fixture(scope="module")
def traefik(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traefik]:
    yield from started(tmp_path_factory.mktemp("traefik"))


@asynccontextmanager
async def updating(traefik: Traefik, held: HeldConnections) -> AsyncIterator[Site]:
    url, host = f"http://127.0.0.1:{traefik.ports['http']}", {"Host": "web.test"}
    async with (
        aiohttp.ClientSession(url, headers=host) as session,
        asyncio.TaskGroup() as group,
    ):
        site = Site(traefik, held, session)
        runner = web.ServerRunner(web.Server(site.answer))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
            listener.bind(("", 0))
            traefik.hold_port = listener.getsockname()[1]
            serving = group.create_task(held.serve(listener, socket.socket))
            try:
                await site.begin_update(runner.addresses[0][1])
                yield site
            finally:
                serving.cancel()
                await asyncio.wait([serving])
                await runner.cleanup()


async def test_held_requests_arrive_once_and_unchanged(traefik: Traefik) -> None:
    async with updating(traefik, HeldConnections(AsyncMock())) as site:
        async with asyncio.TaskGroup() as group:
            get = group.create_task(site.ask("/metrics"))
            post = group.create_task(site.ask("/upload", bytes(1_000_000)))
            chat = group.create_task(site.chat())
            await until(lambda: site.held.count == 3)
            await site.start_task()
        assert sorted(site.received) == ["/v1/chat", "/v1/metrics", "/v1/upload"]
        assert get.result() == await site.ask("/metrics")
        assert get.result()[1]["X-Forwarded-For"] == "127.0.0.1"
        assert post.result()[1]["size"] == 1_000_000
        assert chat.result() == "hello"


async def test_pending_requests_do_not_block_other_requests(traefik: Traefik) -> None:
    async with (
        updating(traefik, HeldConnections(AsyncMock())) as site,
        asyncio.TaskGroup() as group,
    ):
        site.may_answer.clear()
        requests = [group.create_task(site.ask("/poll")) for _ in range(10)]
        await until(lambda: site.held.count == 10)
        await site.start_task()
        await until(lambda: len(site.received) == 10)
        site.may_answer.set()
        assert [(await request)[0] for request in requests] == [200] * 10


async def test_request_of_disconnected_client_is_dropped(traefik: Traefik) -> None:
    async with (
        updating(traefik, HeldConnections(AsyncMock())) as site,
        asyncio.TaskGroup() as group,
    ):
        order = group.create_task(site.ask("/order", b"one"))
        await until(lambda: site.held.count == 1)
        order.cancel()
        await until(lambda: site.held.count == 0)
        await site.start_task()
        await site.ask("/later")
        assert site.received == ["/v1/later"]


async def test_requests_above_the_limit_get_503(traefik: Traefik) -> None:
    async with updating(traefik, HeldConnections(AsyncMock(), limit=2)) as site:
        async with asyncio.TaskGroup() as group:
            held = [group.create_task(site.ask("/")) for _ in range(2)]
            await until(lambda: site.held.count == 2)
            assert await site.ask("/") == (503, "no available server\n")
            assert (await site.ask("/", bytes(1_000_000)))[0] == 503
            await site.start_task()
        assert [request.result()[0] for request in held] == [200, 200]


async def test_held_request_gets_503_after_timeout(traefik: Traefik) -> None:
    async with updating(traefik, HeldConnections(AsyncMock(), seconds=0.2)) as site:
        assert (await site.ask("/"))[0] == 503


async def test_holding_continues_during_rollback_and_ends_on_pause(traefik: Traefik) -> None:
    async with updating(traefik, HeldConnections(AsyncMock(), seconds=3600)) as site:
        async with asyncio.TaskGroup() as group:
            held = group.create_task(site.ask("/"))
            await until(lambda: site.held.count == 1)
            await site.set_state(UpdateState.ROLLBACK_STARTED)
            assert site.held.count == 1
            await site.set_state(UpdateState.ROLLBACK_PAUSED)
        assert held.result()[0] == (await site.ask("/"))[0] == 503


async def test_held_requests_wake_service_although_first_call_fails(traefik: Traefik) -> None:
    calls: list[str] = []

    async def wake(service: str) -> None:
        calls.append(service)
        if len(calls) == 1:
            raise Unavailable("no quorum")
        await until(lambda: site.held.count == 20)
        await site.start_task()

    async with updating(traefik, HeldConnections(wake)) as site:
        spec = site.service.spec
        sleeper = replace(spec, labels={**spec.labels, SCALE_LABEL: "min=0"})
        site.apps.view.put(replace(site.service, spec=sleeper))
        await site.load()
        async with asyncio.TaskGroup() as group:
            requests = [group.create_task(site.ask("/")) for _ in range(20)]
    assert {request.result()[0] for request in requests} == {200}
    assert calls == [site.service.id] * 2
