"""Handles `/shoal/v1/usage`. It also works without a quorum, and stores nothing."""

import asyncio
from http import HTTPStatus

import msgspec
from aiohttp import web

from manager.access.ownership import known_apps
from manager.agents.node_requests import ask_node
from manager.api.backend import Backend
from manager.api.observability.selection import nodes_to_ask
from manager.api.usage.disk_report import disk_report
from manager.api.usage.load_report import load_report
from manager.store.tables import tables_of
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import usage_routes
from shoal.model.api.routes.route import Route
from shoal.model.api.usage import HostDisk, HostLoad, MissingNode
from shoal.model.errors import ClusterError, NotFound
from shoal.model.formats.wording import did_you_mean
from shoal.model.objects import Node

_LOAD_SECONDS, _DISK_SECONDS = 5.0, 8.0
"""An agent needs one second for its load, and waits three for its disk."""


class UsageHandlers:
    """Asks all nodes at once, and names those that do not answer in time."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory

    @handles(usage_routes.USAGE_LOAD)
    async def load(self, call: Call) -> web.StreamResponse:
        apps = _selected_apps(call)
        answers, missing = await self._ask(usage_routes.HOST_LOAD, HostLoad, _LOAD_SECONDS)
        report = load_report(self._view, answers, missing, apps)
        if not report.apps:
            self._check_exists(call)
        return call.json(report)

    @handles(usage_routes.USAGE_DISK)
    async def disk(self, call: Call) -> web.StreamResponse:
        apps = _selected_apps(call)
        answers, missing = await self._ask(usage_routes.HOST_DISK, HostDisk, _DISK_SECONDS)
        view = await asyncio.to_thread(tables_of, self._view.objects())
        report = await asyncio.to_thread(disk_report, view, answers, missing, apps)
        if not report.apps:
            self._check_exists(call)
        return call.json(report)

    def _check_exists(self, call: Call) -> None:
        app, known = call.text("app"), caller_apps() or known_apps(self._view)
        if app and app not in known:
            raise NotFound(f"app {app} not found: {did_you_mean(app, known) or 'see shoal ps'}")

    async def _ask[T](
        self, route: Route, kind: type[T], seconds: float
    ) -> tuple[list[tuple[Node, T]], tuple[MissingNode, ...]]:
        answers: list[tuple[Node, T]] = []
        missing: list[MissingNode] = []

        async def ask(node: Node) -> None:
            agents = self._backend.agents
            try:
                status, body = await ask_node(agents, node, "GET", route.path(), seconds)
                if status != HTTPStatus.OK:
                    raise error_from_response(status, body)
                answers.append((node, msgspec.json.decode(body, type=kind)))
            except (ClusterError, msgspec.DecodeError) as error:
                missing.append(MissingNode(node=node.name, reason=str(error)))

        await run_all(ask(node) for node in nodes_to_ask(self._view, None))
        answers.sort(key=lambda answer: answer[0].name)
        return answers, tuple(sorted(missing, key=lambda gap: gap.node))


def _selected_apps(call: Call) -> tuple[str, ...]:
    """Return the apps to report on; none for the whole cluster."""
    app, own = call.text("app"), caller_apps()
    if app and own and app not in own:
        raise NotFound(f"app {app} is not one of your apps")
    return (app,) if app else own
