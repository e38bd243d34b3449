"""Serves `GET /metrics`, and nothing else, at the host's `metrics_address`."""

import asyncio

from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.tcp_hosts import parse_metrics_address
from shoal.model.api.routes import docker_routes


async def serve_metrics(address: str, api: Router) -> None:
    """Serve until cancelled. Raises OSError if the address is missing or in use."""
    host, router = parse_metrics_address(address), Router()
    for route in api:
        if route.pattern == docker_routes.METRICS.pattern:
            router.bind(route, route.handler)
    async with EngineServer(router) as server, server.listening(host.address, host.port, None):
        await asyncio.Event().wait()
