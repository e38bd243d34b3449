"""`/shoal/v1/ingress`: turns the ingress on and off, and reports its status."""

from aiohttp import web
from msgspec.structs import replace

from manager.access.app_views import visible_ingress
from manager.api.backend import Backend
from manager.cluster_objects.ingress.settings import traefik_login
from manager.ingress.floating_ip.reports import await_release
from manager.ingress.status import ingress_status
from manager.state.view import floating_ip_of
from shoal.common.deploy_checks.dns_advice import advice_for_new_domain
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.ingress.api import IngressRequest


class IngressHandlers:
    """The ingress handlers; each responds with the ingress status."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.INGRESS_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read_status(call)).memory
        status = visible_ingress(view, ingress_status(view))
        if caller_is_limited():  # their client would try to replace the email, and be refused
            status = replace(status, is_email_refused=False)
        return call.json(replace(status, advice=advice_for_new_domain(status)))

    @handles(shoal_routes.INGRESS_ENABLE)
    async def turn_on(self, call: Call) -> web.StreamResponse:
        request = await call.body(IngressRequest)
        spec = request.spec
        if call.flag("keep"):
            spec = ingress_status((await self._backend.read(call)).memory).spec
        await self._backend.operations.ingress.turn_on(
            spec,
            traefik_login(spec, request.credentials),
            trusted_proxies=request.trusted_proxies,
            proxy_protocol=request.proxy_protocol,
        )
        return await self.status(call)

    @handles(shoal_routes.INGRESS_DISABLE)
    async def turn_off(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        address = floating_ip_of(operations.memory)
        await operations.ingress.turn_off()
        if address is not None:
            await await_release(operations.memory, self._backend.ask_agent, address)
        return await self.status(call)
