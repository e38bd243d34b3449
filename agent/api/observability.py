"""The routes of this host's metrics, charts and log searches.

What serves them is imported with the first request: most hosts never get one.
"""

import random
from collections.abc import Coroutine
from functools import cached_property, partial
from typing import Any

from aiohttp import web

from agent.api.cluster import ManagerClient
from agent.config import AgentConfig
from agent.engine.engine import Engine
from agent.metrics.chart_file import ChartFile
from agent.metrics.listener import serve_metrics
from agent.metrics.meter import Meter
from agent.metrics.recent_activity import RecentActivity
from agent.metrics.recorder import ChartRecorder
from shoal.common.aio.background_loops import LoopSupervisor
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Handler, Router
from shoal.model.api.charts import ChartQuery


def observe_host(
    config: AgentConfig,
    engine: Engine,
    manager: ManagerClient,
    router: Router,
    activity: RecentActivity,
    clock: Clock,
) -> dict[str, Coroutine[Any, Any, None]]:
    """Add the routes; return background work by name, whose failures do not end the agent."""
    recorder = ChartRecorder(
        Meter(engine, config, clock), ChartFile(config.state / "charts"), clock
    )
    ObservabilityHandlers(engine, recorder, manager, config.host.hostname).add_routes(router)
    loops = {
        "charts": recorder.run,
        "log archive": engine.log_archive.run,
        "recent activity": activity.run,
    }
    if address := config.host.metrics_address:
        loops["metrics"] = partial(serve_metrics, address, router)
    supervisor = LoopSupervisor(clock, random.SystemRandom())
    return {name: supervisor.keep_running(name, run) for name, run in loops.items()}


class ObservabilityHandlers:
    """Handlers of what this host has measured and logged."""

    def __init__(
        self, engine: Engine, recorder: ChartRecorder, manager: ManagerClient, hostname: str
    ) -> None:
        self._engine = engine
        self._recorder = recorder
        self._manager = manager
        self._hostname = hostname

    def add_routes(self, router: Router) -> None:
        router.add("GET", "/metrics", self.metrics, stream=True)
        router.add("GET", "/shoal/v1/host/logs", self.logs, stream=True)
        router.add("GET", "/shoal/v1/host/charts", self.charts)

    async def metrics(self, call: Call) -> web.StreamResponse:
        await import_in_thread("agent.api.metrics")
        return await self._metrics(call)

    async def logs(self, call: Call) -> web.StreamResponse:
        await import_in_thread("agent.api.log_search")
        return await self._logs(call)

    async def charts(self, call: Call) -> web.StreamResponse:
        return call.json(await self._recorder.minutes(call.json_query("query", ChartQuery)))

    @cached_property
    def _metrics(self) -> Handler:
        from agent.api.metrics import MetricsHandler

        return MetricsHandler(self._recorder.meter, self._manager, self._hostname).serve

    @cached_property
    def _logs(self) -> Handler:
        from agent.api.log_search import LogSearchHandler

        return LogSearchHandler(self._engine, self._hostname).serve
