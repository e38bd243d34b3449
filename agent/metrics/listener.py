"""Serves `GET /metrics`, and nothing else, at the host's `metrics_address`."""

import asyncio

import structlog

from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.tcp_hosts import parse_metrics_address
from shoal.model.api import docker_routes

_log = structlog.get_logger(__name__)

_RETRY_SECONDS = 5.0


async def serve_metrics(address: str, api: Router) -> None:
    """Serve until cancelled, retrying if the address is missing or in use."""
    host, router, last_reason = parse_metrics_address(address), Router(), ""
    for route in api:
        if route.pattern == docker_routes.METRICS.pattern:
            router.bind(route, route.handler)
    async with EngineServer(router) as server:
        while True:
            try:
                async with server.listening(host.address, host.port, None):
                    await asyncio.Event().wait()
            except OSError as error:
                if str(error) != last_reason:
                    _log.warning("cannot listen on metrics_address yet", reason=str(error))
                last_reason = str(error)
            await asyncio.sleep(_RETRY_SECONDS)
