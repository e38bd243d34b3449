"""The app `shop` with a git source, in virtual time and through the manager's HTTP API."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from aiohttp import web

from manager.monitoring.problem_watch import ProblemWatch
from shoal.common.engine_http.callers import CALLER, acting_as, encode_caller, forwarded_caller
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.common.engine_http.server import EngineServer
from shoal.model.access.audit import SHOAL, Caller
from shoal.model.access.records import AppUser
from shoal.model.api.apps.git_sources import BranchStatus, LogEvent, SourceStatus
from shoal.model.api.problems import Problem
from shoal.model.git.jobs import Failed
from tests.doubles.git_jobs import URL, GitServer
from tests.simulation.app_model.connections import connect, serving_agent
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import (
    CanaryCluster,
    await_no_certificates,
    report_ingress_label,
)

UNREACHED = Failed(message="git.test does not respond", is_temporary=True)


class GitCluster:
    def __init__(self, shop: AppCluster, server: web.Server, group: asyncio.TaskGroup) -> None:
        self.connect = lambda: asyncio.sleep(0, connect(server))
        api = Client("the manager", self.connect)
        self.shop, self.api, self.group = shop, api, group
        self.manager, self.memory = shop.manager, shop.memory
        self.git = GitServer(shop.manager, api, group)
        self.canaries = CanaryCluster(shop, group)
        self.until = self.canaries.until

    def resign(self) -> None:
        self.git.resign()
        self.canaries.resign()

    def elect(self) -> None:
        self.git.elect()
        self.canaries.elect()

    def push(self, web: Any, branch: str = "main", inputs: str = "") -> str:
        return self.git.push(lambda: {"Document": project(web=web)}, branch, inputs)

    async def send(
        self, method: str, path: str, body: Any = None, caller: Caller = SHOAL
    ) -> list[bytes]:
        path = path if path.startswith("/") else f"/shoal/v1/apps/{path}"
        headers = [JSON_CONTENT, (CALLER, encode_caller(caller))]
        request = Request(method, path, headers, msgspec.json.encode(body or {}))
        async with self.api.send(request) as response:
            await response.raise_for_status()
            return [line async for line in response.lines()]

    async def source(self, method: str, path: str, body: Any = None, **more) -> SourceStatus:
        (line,) = await self.send(method, path, body, **more)
        return msgspec.json.decode(line, type=SourceStatus)

    async def add(self, app: str = APP, **settings: Any) -> SourceStatus:
        return await self.source("PUT", f"{app}/git", {"URL": URL, **settings})

    async def sync(self, **request: Any) -> SourceStatus:
        return await self.source("POST", f"{APP}/git/sync", request)

    async def status(self, app: str = APP, **more) -> SourceStatus:
        return await self.source("GET", f"{app}/git", **more)

    async def wake(self) -> None:
        await self.send("POST", f"{APP}/git/wake")

    async def result(self, seconds: float = 200) -> BranchStatus:
        """Wait for the next poll and what follows from it."""
        await asyncio.sleep(seconds)
        return (await self.status()).head

    async def log(self, query: str = "") -> list[LogEvent]:
        lines = await self.send("GET", f"{APP}/git/log?{query}")
        return [msgspec.json.decode(line, type=LogEvent) for line in lines]

    async def problems(self, caller: Caller = SHOAL) -> list[Problem]:
        """Leave out those that the test cluster always has."""
        with acting_as(caller):
            watch = ProblemWatch(
                self.manager.operations, self.manager.agents, self.manager.clock
            )
            found = await watch.look()
        shown = (p for p in found if p.services or p.id.startswith("git/"))
        return [
            problem for problem in shown if problem.kind not in ("route", "node-unreachable")
        ]

    @property
    def tokens(self) -> list[str]:
        return [user.name for user in self.memory.all_keyed(AppUser)]


async def deployed(cluster: GitCluster, **settings) -> None:
    await cluster.add(**settings)
    assert (await cluster.result(30)).state == "deployed"


def with_git(test: Callable[..., Awaitable[None]], *given: Any) -> Callable[[], None]:
    """Run a test with a leader, and a repository whose `main` has the image `v1`."""

    async def run(shop: AppCluster) -> None:
        manager = shop.manager
        manager.agents.connect = serving_agent(shop.answer)
        await_no_certificates(manager)
        await report_ingress_label(manager)
        async with (
            EngineServer(manager.router(), identify=forwarded_caller) as server,
            asyncio.TaskGroup() as group,
        ):
            cluster = GitCluster(shop, await server.protocol_factory(), group)
            cluster.push("v1")
            cluster.elect()
            await test(cluster, *given)
            cluster.resign()

    return simulated(run)
