"""Serves this host's charts, and starts the background work that collects metrics."""

import random
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.api.log_search import LogSearchHandler
from agent.api.metrics import MetricsHandler
from agent.cluster.hung_manager import watch_manager
from agent.config import AgentConfig
from agent.disk.disk_watch import DiskWatch
from agent.engine.engine import Engine
from agent.metrics.chart_file import ChartFile
from agent.metrics.listener import serve_metrics
from agent.metrics.meter import Meter
from agent.metrics.recent_activity import RecentActivity
from agent.metrics.recorder import ChartRecorder
from agent.metrics.starvation import report_starvation
from shoal.common.aio.background_loops import LoopSupervisor
from shoal.common.aio.stalls import waited_seconds
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router, handles
from shoal.common.host.host_problems import HostProblems
from shoal.model.api import shoal_routes
from shoal.model.api.charts import ChartQuery


def observe_host(
    config: AgentConfig,
    engine: Engine,
    manager: ClusterGateway,
    router: Router,
    activity: RecentActivity,
    clock: Clock,
) -> dict[str, Coroutine[Any, Any, None]]:
    """Add the routes; return the supervised background loops by name."""
    recorder = ChartRecorder(
        Meter(engine, config, clock),
        ChartFile(config.state / "charts"),
        ChartFile(config.state / "charts-hours"),
        clock,
    )
    hostname = config.host.hostname
    router.bind_all(
        ChartHandlers(recorder),
        MetricsHandler(recorder.meter, manager, hostname),
        LogSearchHandler(engine, hostname),
    )
    parts = (config.images, config.containers, config.volumes, config.state / "etcd")
    loops: dict[str, Callable[[], Awaitable[None]]] = {
        "disks": DiskWatch(config.state, parts, HostProblems(config.run)).run,
        "charts": recorder.run,
        "log archive": engine.log_archive.run,
        "manager watch": partial(watch_manager, config.host),
        "recent activity": activity.run,
        "starvation": partial(report_starvation, HostProblems(config.run), waited_seconds),
    }
    if address := config.host.metrics_address:
        loops["metrics"] = partial(serve_metrics, address, router)
    supervisor = LoopSupervisor(random.SystemRandom())
    return {name: supervisor.keep_running(name, run) for name, run in loops.items()}


class ChartHandlers:
    """Serves the recorded measurements of this host."""

    def __init__(self, recorder: ChartRecorder) -> None:
        self._recorder = recorder

    @handles(shoal_routes.HOST_CHARTS)
    async def charts(self, call: Call) -> web.StreamResponse:
        return call.json(await self._recorder.minutes(call.json_query("query", ChartQuery)))

    @handles(shoal_routes.HOST_HOURLY_CHARTS)
    async def hourly_charts(self, call: Call) -> web.StreamResponse:
        return call.json(await self._recorder.hours(call.json_query("query", ChartQuery)))
