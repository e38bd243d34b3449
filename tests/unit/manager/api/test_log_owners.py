"""Logs are selected by the owner of their task, within the reader's rights."""

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest
from aiohttp import web
from msgspec.structs import replace

from manager.access import app_views
from manager.api.observability import host_query, log_search, selection
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.routes.docker_routes import PING
from shoal.model.api.routes.shoal_routes import HOST_LOG_SEARCH
from shoal.model.changes import Update
from shoal.model.logs.search import LogPage, LogSearch
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState
from tests.builders import make_service, make_spec
from tests.unit.agent.logs.test_search import Host
from tests.unit.agent.logs.writing import BEGINNING, out
from tests.unit.manager.api.manager_api import WORKER, manager_api

REMOVED = {
    "shop_web": ("shop", ""),
    "shop_web-canary-ab12": ("shop", "shop_web"),
    "shop_web-run-cd34": ("shop", "shop_web"),
    "shop_webhook": ("shop", ""),
    "shop_eu_db": ("shop_eu", ""),
    "shop_unlabelled": ("", ""),
    "evil_web": ("shop", "shop_web"),
}
OF_WEB = ["shop_web", "shop_web-canary-ab12", "shop_web-run-cd34"]


def agent(directory: Path) -> Router:
    host = Host(directory)
    for at, (service, owner) in enumerate(REMOVED.items(), 1):
        host.log(f"{service}.1.id", [out(at, service)])
        host.remove(f"{service}.1.id", *owner)

    async def serve(call: Call) -> web.StreamResponse:
        search = call.json_query("query", LogSearch)
        stream = await call.stream("text/plain")
        await stream.json(host.page(search, 999))
        return stream.response

    router = Router()
    router.bind(HOST_LOG_SEARCH, serve)
    return router


@pytest.mark.parametrize(
    ("reader", "query", "expected"),
    [
        ("anyone", "app=shop", [*OF_WEB, "shop_webhook"]),
        ("anyone", "service=shop_web", OF_WEB),
        ("owner", "", [*OF_WEB, "shop_webhook"]),
        ("owner", "service=shop_web", OF_WEB),
        ("owner", "service=shop_webhook", ["shop_webhook"]),
        ("owner", "service=shop_eu_db&service=shop_unlabelled", []),
        ("later owner", "app=shop", []),
        ("later owner", "service=shop_webhook", []),
    ],
)
async def test_reader_gets_removed_tasks_of_the_app_alone(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    reader: str,
    query: str,
    expected: list[str],
) -> None:
    created = BEGINNING + timedelta(minutes=reader == "later owner")
    spec = replace(make_spec(), name="shop_web", labels={APP_LABEL: "shop"})
    for module in (app_views, log_search, selection) if reader != "anyone" else ():
        monkeypatch.setattr(module, "caller_apps", lambda: ("shop",))
    async with (
        manager_api(tmp_path) as (manager, client),
        EngineServer(agent(tmp_path / "node")) as server,
    ):
        await manager.create(make_service("s" * 25, spec, created_at=created))
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await server.serve_unix(tmp_path / "w1")
        page = await client.get(f"/shoal/v1/logs?{query}")
    assert [line["Text"] for line in page["Lines"]] == expected


async def test_frozen_node_holds_up_nothing_once_it_is_down(tmp_path: Path) -> None:
    was_asked, is_over = asyncio.Event(), asyncio.Event()

    async def freeze(call: Call) -> web.StreamResponse:
        stream = await call.stream("text/plain")
        was_asked.set()
        await is_over.wait()
        return stream.response

    router = Router()
    router.bind(HOST_LOG_SEARCH, freeze)
    async with manager_api(tmp_path) as (manager, client), EngineServer(router) as frozen:
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await frozen.serve_unix(tmp_path / "w1")
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            asking = group.create_task(client.get("/shoal/v1/logs?whole=1"))
            await was_asked.wait()
            down = replace(manager.memory.node(WORKER), state=NodeState.DOWN)
            await manager.write(Update(down))
        is_over.set()
    assert "Lines of w1 are missing: the node is down" in asking.result()["Warnings"]


async def test_end_of_a_page_does_not_reveal_matches_in_a_foreign_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = replace(make_spec(), name="shop_web", labels={APP_LABEL: "shop"})
    for module in (app_views, log_search, selection):
        monkeypatch.setattr(module, "caller_apps", lambda: ("shop",))
    async with (
        manager_api(tmp_path) as (manager, client),
        EngineServer(agent(tmp_path / "node")) as server,
    ):
        await manager.create(make_service("s" * 25, spec, created_at=BEGINNING))
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await server.serve_unix(tmp_path / "w1")
        foreign = "/shoal/v1/logs?service=shop_eu_db&service=shop_unlabelled&limit=1"
        matching = await client.get(f"{foreign}&search=shop")
        assert matching == await client.get(f"{foreign}&search=absent")


@pytest.mark.parametrize("is_frozen", [True, False])
async def test_search_leaves_out_a_frozen_node_and_waits_for_a_busy_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_frozen: bool
) -> None:
    monkeypatch.setattr(host_query, "SILENT_SECONDS", 0.01, raising=False)
    monkeypatch.setattr(host_query, "PING_SECONDS", 0.2 if is_frozen else 10, raising=False)
    is_done, pings = asyncio.Event(), []

    async def search(call: Call) -> web.StreamResponse:
        stream = await call.stream("text/plain")
        await is_done.wait()
        await stream.json(LogPage())
        return stream.response

    async def ping(_: Call) -> web.StreamResponse:
        pings.append(True)
        if is_frozen:
            await is_done.wait()
        elif len(pings) == 3:
            is_done.set()
        return web.Response(text="OK")

    router = Router()
    router.bind(HOST_LOG_SEARCH, search)
    router.bind(PING, ping)
    async with manager_api(tmp_path) as (manager, client), EngineServer(router) as node:
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await node.serve_unix(tmp_path / "w1")
        try:
            async with asyncio.timeout(5):
                page = await client.get("/shoal/v1/logs?whole=1")
        finally:
            is_done.set()
    missing = [text for text in page["Warnings"] if "w1" in text]
    assert missing == ["Lines of w1 are missing: the node does not respond"] * is_frozen
