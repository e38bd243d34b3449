"""The handlers of `/shoal/v1/dns`. They never return a credential."""

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.cluster_objects.ingress.dns_zones import DnsZones
from manager.ingress.dns.settings import parse_access
from manager.ingress.dns.status import dns_status
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.dns import NamesRequest, PauseRequest, RemovalRequest, ZoneRequest
from shoal.model.api.routes import shoal_routes


class DnsHandlers:
    """The handlers of DNS zones and their names."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory

    async def _zones(self, call: Call) -> DnsZones:
        backend = self._backend
        operations = await backend.read(call)
        return DnsZones(
            operations.writer, self._view, backend.dns, operations.sealer, backend.clock
        )

    @handles(shoal_routes.DNS_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        is_current = await self._backend.catch_up(call)
        return call.json(replace(dns_status(self._view), is_current=is_current))

    @handles(shoal_routes.DNS_CONNECT)
    async def connect(self, call: Call) -> web.StreamResponse:
        access = parse_access(await call.body(ZoneRequest))
        await (await self._zones(call)).connect(access)
        return await self.status(call)

    @handles(shoal_routes.DNS_DISCONNECT)
    async def disconnect(self, call: Call) -> web.StreamResponse:
        await (await self._zones(call)).disconnect(call.parts["zone"])
        return await self.status(call)

    @handles(shoal_routes.DNS_ADD)
    async def add(self, call: Call) -> web.StreamResponse:
        request = await call.body(NamesRequest)
        return call.json(await (await self._zones(call)).add(request))

    @handles(shoal_routes.DNS_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        request = await call.body(RemovalRequest)
        await (await self._zones(call)).remove(request)
        return await self.status(call)

    @handles(shoal_routes.DNS_PAUSE)
    async def pause(self, call: Call) -> web.StreamResponse:
        request = await call.body(PauseRequest)
        await (await self._zones(call)).pause(request.zones, is_paused=True)
        return await self.status(call)

    @handles(shoal_routes.DNS_RESUME)
    async def resume(self, call: Call) -> web.StreamResponse:
        request = await call.body(PauseRequest)
        await (await self._zones(call)).pause(request.zones, is_paused=False)
        return await self.status(call)
