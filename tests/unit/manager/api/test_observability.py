"""Logs and charts report unreachable nodes, and reject invalid queries."""

from pathlib import Path

import pytest

from manager.api.observability import selection
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.errors import Unavailable
from shoal.model.store_usage import StoreUsage
from tests.unit.manager.api.manager_api import WORKER, manager_api


@pytest.mark.parametrize("route", ["logs", "charts"])
async def test_warnings_name_nodes_whose_data_is_missing(tmp_path: Path, route: str) -> None:
    async with manager_api(tmp_path) as (manager, client), EngineServer(Router()) as old_agent:
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await old_agent.serve_unix(tmp_path / "w1")
        m1, _, w1 = sorted((await client.get(f"/shoal/v1/{route}"))["Warnings"])
    assert "of m1 are missing" in m1
    assert w1.endswith("of w1 are missing: it runs an earlier version of Shoal")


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
        "charts?minutes=1441": "between 1 and 1440",
    }
    async with manager_api(tmp_path) as (_, client):
        for query, reason in refusals.items():
            assert reason in (await client.ask("GET", f"/shoal/v1/{query}"))[1]["message"]


async def test_manager_without_store_omits_cluster_metrics(tmp_path: Path) -> None:
    async def no_answer() -> StoreUsage:
        raise Unavailable("etcd does not answer")

    async with manager_api(tmp_path) as (manager, client):
        for has_quorum in (True, False):
            values = {name: value for name, value, *_ in await client.get("/internal/metrics")}
            assert values["manager_has_quorum"] == values["manager_is_leader"] == has_quorum
            assert ("cluster_node_ready" in values) == has_quorum
            manager.operations.store_usage = no_answer
