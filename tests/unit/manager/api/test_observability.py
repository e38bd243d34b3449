"""Logs and charts report unreachable nodes, and reject invalid queries."""

from contextlib import aclosing
from pathlib import Path

import msgspec
import pytest
from aiohttp import web

from manager.api.observability import selection
from shoal.cli.client.api import Client
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.routes.shoal_routes import HOST_LOG_SEARCH
from shoal.model.errors import Unavailable
from shoal.model.logs.search import LogEntry, LogPage, LogSearch
from tests.unit.manager.api.manager_api import WORKER, manager_api


@pytest.mark.parametrize("route", ["logs", "logs?whole=1", "charts", "charts?minutes=86400"])
async def test_warnings_name_nodes_whose_data_is_missing(tmp_path: Path, route: str) -> None:
    async with manager_api(tmp_path) as (_, client):
        m1, _, w1 = sorted((await client.get(f"/shoal/v1/{route}"))["Warnings"])
    assert "of m1 are missing" in m1
    assert "of w1 are missing" in w1


async def test_whole_logs_of_nodes_are_merged_by_time(tmp_path: Path) -> None:
    def agent(times: range) -> Router:
        async def serve(call: Call) -> web.StreamResponse:
            search, stream = (
                call.json_query("query", LogSearch),
                await call.stream("text/plain"),
            )
            left = [time for time in map("1{:03}".format, times) if time > search.after]
            for start in range(0, len(left), 7):
                lines = tuple(
                    LogEntry(time=time, task="a.1.b", host="", stream="", level="", text="")
                    for time in left[start : start + 7]
                )
                stop = lines[-1].time if left[start + 7 :] else ""
                await stream.json(LogPage(lines=lines, next=stop))
            return stream.response

        router = Router()
        router.bind(HOST_LOG_SEARCH, serve)
        return router

    async with (
        manager_api(tmp_path) as (manager, _),
        EngineServer(agent(range(0, 90, 3))) as one,
        EngineServer(agent(range(1, 40, 2))) as other,
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as client,
    ):
        for node, server in ((WORKER, one), (manager.operations.me, other)):
            manager.agents.sockets[node] = tmp_path / node
            await server.serve_unix(tmp_path / node)
        body = await client.send("GET", "/shoal/v1/logs", query={"whole": "1"})
    pages = [msgspec.json.decode(line, type=LogPage) for line in body.splitlines()]
    times = [int(line.time) - 1000 for page in pages for line in page.lines]
    assert times == sorted([*range(0, 90, 3), *range(1, 40, 2)])
    assert [bool(page.next) for page in pages] == [True] * (len(pages) - 1) + [False]
    assert sum(len(page.warnings) for page in pages) == 1


async def test_logs_of_a_removed_app_are_hidden_from_users_limited_to_apps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = "/shoal/v1/logs?app=gone&ended=1"
    async with manager_api(tmp_path) as (_, client):
        assert (await client.ask("GET", path))[0] == 200
        monkeypatch.setattr(selection, "caller_apps", lambda: ("gone",))
        assert (await client.ask("GET", path))[0] == 404


async def test_invalid_query_is_rejected_with_reason(tmp_path: Path) -> None:
    refusals = {
        "logs?level=loud": "is not one of trace,",
        "logs?limit=0": "between 1 and 2000",
        "logs?before=soon": "RFC 3339",
        "logs?follow=1&after=1h": "cannot be combined with after",
        "logs?search=" + "a" * 1001: "at most 1000",
        "logs?app=nosuch": "has no services",
        "charts?minutes=86401": "between 1 and 86400",
        "logs?whole=1&tail=-2": "tail",
    }
    async with manager_api(tmp_path) as (_, client):
        for query, reason in refusals.items():
            assert reason in (await client.ask("GET", f"/shoal/v1/{query}"))[1]["message"]


async def test_manager_without_store_omits_cluster_metrics(tmp_path: Path) -> None:
    def no_answer(_member: int) -> int:
        raise Unavailable("etcd does not answer")

    async with manager_api(tmp_path) as (manager, client):
        for has_quorum in (True, False):
            values = {name: value for name, value, *_ in await client.get("/internal/metrics")}
            assert values["manager_has_quorum"] == values["manager_is_leader"] == has_quorum
            assert ("cluster_node_ready" in values) == has_quorum
            manager.etcd.files.size = no_answer
