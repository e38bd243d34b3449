"""Serves this host's charts, metrics and log search."""

from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.api.monitoring.log_search import LogSearchHandler
from agent.api.monitoring.metrics import MetricsHandler
from agent.config import AgentConfig
from agent.engine.engine import Engine
from agent.metrics.chart_file import ChartFile
from agent.metrics.meter import Meter
from agent.metrics.recorder import ChartRecorder
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router, handles
from shoal.model.api.charts import ChartQuery
from shoal.model.api.routes import shoal_routes


def observe_host(
    config: AgentConfig,
    engine: Engine,
    manager: ClusterGateway,
    router: Router,
    clock: Clock,
) -> ChartRecorder:
    """Add the routes; return the recorder, which the caller runs."""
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
    return recorder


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
