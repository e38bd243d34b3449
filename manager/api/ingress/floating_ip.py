"""`/shoal/v1/ingress/floating-ip`: sets and removes the floating IP, and reports its holder."""

from aiohttp import web

from manager.api.backend import Backend
from manager.cluster_objects.ingress.floating_ip import FloatingIPSwitch
from manager.ingress.floating_ip.reports import current_status
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.ingress.floating_ip import FloatingIPRequest


class FloatingIPHandlers:
    """The handlers of the floating IP; each responds with a `FloatingIPStatus`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.FLOATING_IP_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.catch_up(call)  # the nodes know the holder without a quorum
        return call.json(
            await current_status(self._backend.operations.memory, self._backend.ask_agent)
        )

    @handles(shoal_routes.FLOATING_IP_SET)
    async def set(self, call: Call) -> web.StreamResponse:
        request = await call.body(FloatingIPRequest)
        switch = await self._switch(call)
        await (switch.check if call.flag("check") else switch.set)(request)
        return await self.status(call)

    @handles(shoal_routes.FLOATING_IP_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await (await self._switch(call)).remove()
        return await self.status(call)

    async def _switch(self, call: Call) -> FloatingIPSwitch:
        operations = await self._backend.read(call)
        return FloatingIPSwitch(operations.writer, operations.memory, self._backend.ask_agent)
