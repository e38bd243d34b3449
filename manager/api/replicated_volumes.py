"""`/shoal/v1/replicated-volumes`; `shoal.model.api.replicated_volumes` lists the routes."""

from aiohttp import web

from manager.access.app_views import visible_volumes
from manager.api.backend import Backend
from manager.replication.status import requested_statuses, volume_statuses
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api import shoal_routes


class ReplicatedVolumeHandlers:
    """Handlers over `manager.replication`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory

    @handles(shoal_routes.REPLICATED_VOLUME_LIST)
    async def list_all(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        statuses = [*volume_statuses(self._memory), *requested_statuses(self._memory)]
        return call.json(visible_volumes(self._memory, statuses))
