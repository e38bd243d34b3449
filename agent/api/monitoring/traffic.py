"""Streams the load on services to a manager that judges a canary or scales a service."""

import asyncio

from aiohttp import web

from agent.metrics.traffic_meter import TrafficMeter
from shoal.common.clock import monotonic
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.traffic import REPORT_SECONDS, TrafficQuery


class TrafficHandlers:
    """Serves one report a second. Without a stream, nothing is measured."""

    def __init__(self, meter: TrafficMeter) -> None:
        self._meter = meter

    @handles(shoal_routes.HOST_TRAFFIC)
    async def follow(self, call: Call) -> web.StreamResponse:
        query = await call.body(TrafficQuery)
        stream = await call.stream("application/json")
        while query.watched:
            await stream.json(await self._meter.report(query.watched))
            # All streams wake at the same time, and so share one reading of Traefik.
            await asyncio.sleep(REPORT_SECONDS - monotonic() % REPORT_SECONDS)
        return stream.response
