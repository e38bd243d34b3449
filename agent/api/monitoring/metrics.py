"""Handles `GET /metrics`: this host's metrics and, on a manager, the cluster's."""

import asyncio
from itertools import chain

import msgspec
import structlog
from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.metrics.exposition import content_type_for, exposition
from agent.metrics.recorder import Counters
from agent.metrics.samples import host_samples
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.metrics import Sample, sample
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_MANAGER_SECONDS = 5.0  # half of Prometheus' default time-out
_FRESH_SECONDS = 1.0


class MetricsHandler:
    """Serves scrapes. They are unauthenticated, so the response is cached for a second."""

    def __init__(self, meter: Counters, manager: ClusterGateway, hostname: str) -> None:
        self._meter = meter
        self._manager = manager
        self._hostname = hostname
        self._scraping = asyncio.Lock()
        self._fresh: dict[str, bytes] = {}

    @handles(docker_routes.METRICS)
    async def serve(self, call: Call) -> web.StreamResponse:
        content_type = content_type_for(",".join(call.request.headers.getall("Accept", ())))
        async with self._scraping:
            body = self._fresh.get(content_type) or await self._scrape(content_type)
        return web.Response(body=body, headers={"Content-Type": content_type})

    async def _scrape(self, content_type: str) -> bytes:
        of_host = host_samples(await self._meter.read(), self._hostname)
        samples = chain(of_host, await self._manager_samples())
        self._fresh[content_type] = await asyncio.to_thread(exposition, samples, content_type)
        asyncio.get_running_loop().call_later(_FRESH_SECONDS, self._fresh.pop, content_type)
        return self._fresh[content_type]

    async def _manager_samples(self) -> list[Sample]:
        if not self._manager.is_manager:
            return []
        try:
            async with asyncio.timeout(_MANAGER_SECONDS):
                answer = await self._manager.ask("GET", shoal_routes.MANAGER_METRICS.path())
        except (ClusterError, TimeoutError) as error:
            _log.debug("failed to read the manager's metrics", reason=str(error))
            return [sample("manager_up", 0)]
        return [sample("manager_up", 1), *msgspec.convert(answer, list[Sample])]
