"""The dashboard's state stream, and node drain and loss forecasts."""

import asyncio
import json
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from aiohttp import ClientResponse
from msgspec.structs import replace

from manager.api.live.drain_forecast import drain_forecast, loss_forecast
from manager.api.live.revisions import following_revisions
from manager.store import activity_log, keys
from manager.store.codec import encode
from manager.store.kv import Put
from manager.store.tables import Tables
from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.apps.job_history import JobHistory
from shoal.model.git.reviews import ReviewApp
from shoal.model.git.sources import GitSource
from shoal.model.objects import ManagerInfo, Node, TaskStatus
from shoal.model.spec.service import Global, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.states import TaskState
from tests.builders import Ids, at, make_node, make_service, make_spec, make_task, tables
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import WORKER, manager_api
from tests.unit.manager.apps.editing.test_edits import WEB, create

STATE = "http://docker/shoal/v1/state"
EXIT = "task: non-zero exit (1)"


class Page:
    """Applies the lines of the stream, as the dashboard does."""

    def __init__(self, response: ClientResponse) -> None:
        self._response = response
        self.rows: dict[str, Any] = {}
        self.last: dict[str, Any] = {}

    async def until(self, holds: Callable[[Page], object]) -> None:
        while not holds(self):
            line = await self._response.content.readline()
            assert b"hush" not in line
            change = json.loads(line)
            self.last |= change
            for kind in ("Services", "Tasks"):
                self.rows |= {row["ID"]: row for row in change.get(kind, ())}
            for identity in change.get("Removed", ()):
                del self.rows[identity]


def computations() -> list[asyncio.Task[Any]]:
    return [task for task in asyncio.all_tasks() if task.get_name() == "quorum and hosts"]


async def test_pages_share_one_computation_that_stops_with_last_page(tmp_path: Path) -> None:
    container = {"Image": "app", "Env": ["A=hush"], "Args": ["hush"], "Labels": {"a": "hush"}}
    async with manager_api(tmp_path) as (manager, client), control_loop(manager):
        await create(client, TaskTemplate={"ContainerSpec": container})
        async with client.session.get(STATE) as first, client.session.get(STATE) as second:
            for page in (Page(first), Page(second)):
                await page.until(lambda page: len(page.rows) == 2)
            assert len(computations()) == 1
            first.close()
            await client.ask("POST", f"{WEB}/restart")
            await page.until(lambda page: page.last["Services"][0]["Rollout"])
            rollout = page.last["Services"][0]["Rollout"]
            assert (rollout["State"], rollout["New"], rollout["Starting"]) == ("updating", 0, 1)
            assert rollout["Deadline"] > rollout["StartedAt"]
            await client.ask("DELETE", "/services/web")
            await page.until(lambda page: not page.rows)
            running = computations()
        await asyncio.wait(running)
        assert not computations()


async def test_stream_names_the_sources_and_review_apps_of_the_caller(tmp_path: Path) -> None:
    limited = Caller(kind=CallerKind.PERSON, name="x", role="viewer of blog")
    async with (
        manager_api(tmp_path) as (manager, client),
        client.session.get(STATE) as response,
    ):
        page = Page(response)
        await page.until(lambda page: page.last.get("Git") == {"Sources": [], "Reviews": {}})
        await manager.create(
            *(
                GitSource(id=GitSource.id_for(app), app=app, url="u")
                for app in ("blog", "shop")
            ),
            ReviewApp(id=ReviewApp.id_for("shop-a"), app="shop", name="a"),
            ReviewApp(id=ReviewApp.id_for("blog-a"), app="blog", name="a"),
        )
        await page.until(lambda page: page.last["Git"]["Sources"])
        assert page.last["Git"]["Sources"] == ["blog", "shop"]
        assert page.last["Git"]["Reviews"] == {"blog-a": "blog", "shop-a": "shop"}
        async with client.session.get(STATE, headers={CALLER: encode_caller(limited)}) as own:
            first = json.loads(await own.content.readline())
        assert first["Git"] == {"Sources": ["blog"], "Reviews": {"blog-a": "blog"}}


async def test_stream_reports_revisions_of_changed_sections(tmp_path: Path) -> None:
    async with (
        manager_api(tmp_path) as (manager, client),
        client.session.get(STATE) as response,
    ):
        page = Page(response)
        await page.until(lambda page: page.last)

        async def changed_by(path: str, body: object) -> set[str]:
            before = page.last.pop("Revisions")
            assert (await client.ask("POST", path, body))[0] < 300
            await page.until(lambda page: "Revisions" in page.last)
            return {name for name, now in page.last["Revisions"].items() if now != before[name]}

        assert await changed_by("/configs/create", {"Name": "a", "Data": "YQ=="}) == {
            "Timeline",
            "Objects",
            "Audit",
        }
        assert await changed_by(
            "/shoal/v1/alerts/silences", {"Match": "all", "Duration": "1h"}
        ) == {"Alerts", "Timeline", "Audit"}
        before = page.last["Revisions"]
        await manager.operations.writer.record("user", "login", "duty")  # changes no object
        await page.until(lambda page: page.last["Revisions"]["Audit"] != before["Audit"])


async def test_runs_of_a_job_make_no_page_fetch_its_objects_again(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, _):
        with following_revisions(manager.memory, {}) as revisions:
            before = revisions()
            await manager.create(JobHistory(id=JobHistory.id_for("shop/a.newest"), job="a"))
            assert revisions().objects == before.objects


async def test_stream_sends_last_known_state_without_quorum(tmp_path: Path) -> None:
    async with manager_api(tmp_path, timeout=0.05) as (manager, client):
        await manager.create(make_service())
        manager.etcd.quorum = False
        async with client.session.get(STATE) as response:
            page = Page(response)
            await page.until(lambda page: page.last)
    assert not page.last["Cluster"]["Quorum"]
    assert page.last["Cluster"]["KnownAt"]
    assert page.last["Problems"][0]["Kind"] == "quorum-lost"
    assert page.rows["s1"]["Name"] == "web"


async def test_crash_loop_reports_first_crash_and_stays_failing(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (manager, client):
        now, web = manager.clock.now(), make_service(created_at=at(-(10**8)))
        crashes = [now - timedelta(seconds=ago) for ago in (7200, *range(720, 0, -6))]
        tasks = [make_task(f"t{n}", web, node=WORKER, created=n) for n in range(len(crashes))]
        failed = [TaskStatus(state=TaskState.FAILED, timestamp=t, err=EXIT) for t in crashes]
        puts = [
            put
            for task, status in zip(tasks, failed, strict=True)
            for put in activity_log.of_status(task, status, make_node())
        ]
        await manager.etcd.client().txn((), tuple(puts))
        await manager.create(web)
        for task, status in zip(tasks[-3:], failed[-3:], strict=True):  # the others were reaped
            await manager.create(replace(task, desired_state=TaskState.SHUTDOWN))
            await manager.etcd.client().txn(
                (), (Put(keys.status_key(task.id).encode(), encode(status)),)
            )
        running = make_task("running", web, node=WORKER, created=1000)
        await manager.create(running)
        await manager.etcd.client().txn(
            (), (Put(keys.status_key(running.id).encode(), encode(running.status)),)
        )
        await client.get("/services/web")
        async with client.session.get(STATE) as response:
            page = Page(response)
            await page.until(lambda page: page.last)
    (problem,) = (found for found in page.last["Problems"] if found["Kind"] == "crash-loop")
    assert datetime.fromisoformat(problem["Since"]) == crashes[1]
    assert (page.rows[web.id]["State"], page.rows[web.id]["Running"]) == ("failing", 1)


def cluster(node: Node, other: Node) -> Tables:
    specs = (
        make_spec(name="bound", placement=Placement(constraints=("node.id==n1",))),
        make_spec(name="everywhere", mode=ServiceMode(global_=Global())),
        make_spec(name="plain"),
        make_spec(name="smooth", update=UpdateConfig(order="start-first")),
    )
    services = [make_service(spec.name, spec) for spec in specs]
    tasks = [make_task(f"{s.id}1", s, slot=0 if s.spec.mode.global_ else 1) for s in services]
    return tables(
        node, other, *services, *tasks, make_task("t2", services[1], slot=0, node="n2")
    )


def test_forecast_lists_moved_and_unplaced_tasks() -> None:
    node, other = make_node(), make_node("n2", manager=ManagerInfo())
    view, moved = cluster(node, other), {other.hostname: 1}
    for forecast, has_gap in ((drain_forecast, False), (loss_forecast, True)):
        found = forecast(view, node, at(100), Ids()).services
        assert {
            service.name: (service.moves, service.unplaced, service.left, service.gap)
            for service in found
        } == {
            "bound": ({}, 1, 0, True),
            "everywhere": ({}, 0, 1, False),
            "plain": (moved, 0, 1, True),
            "smooth": (moved, 0, 1, has_gap),
        }
        assert "constraint node.id==n1" in found[0].reason
    assert view.node(node.id) == node


def test_loss_forecast_moves_nothing_when_quorum_is_lost() -> None:
    node = make_node(manager=ManagerInfo())
    forecast = loss_forecast(cluster(node, make_node("n2")), node, at(100), Ids())
    assert forecast.loses_quorum
    assert [service.name for service in forecast.services if service.left] == ["everywhere"]
