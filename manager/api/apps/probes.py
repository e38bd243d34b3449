"""The route that probes a service's URLs and published ports."""

from aiohttp import web

from manager.api.backend import Backend
from manager.cluster_objects.lookup import find_service
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes


class ProbeHandlers:
    """The handler of probes."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.SERVICE_PROBE)
    async def service(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        service = find_service(operations.memory, call.parts["id"])
        return call.json(await operations.probe_service(service))
