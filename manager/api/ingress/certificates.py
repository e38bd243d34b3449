"""Certificates and CA of the ingress: HTTP handlers over `manager.cluster_objects.ingress`."""

from aiohttp import web

from manager.access.app_views import visible_certificates
from manager.access.ownership import domains_of
from manager.api.backend import Backend
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import NotFound
from shoal.model.ingress.certificates import IngressRoot, OwnCertificate


class CertificateHandlers:
    """Handlers for ingress certificates. They never return a private key."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._certificates = backend.operations.certificates

    @handles(shoal_routes.INGRESS_CA)
    async def root(self, call: Call) -> web.StreamResponse:
        return call.json(IngressRoot(certificate=await self._certificates.root()))

    @handles(shoal_routes.CERTIFICATE_LIST)
    async def list_certificates(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        return call.json(visible_certificates(view, self._certificates.statuses()))

    @handles(shoal_routes.CERTIFICATE_ADD)
    async def add(self, call: Call) -> web.StreamResponse:
        given = await call.body(OwnCertificate)
        return call.json(await self._certificates.add(given.pem), 201)

    @handles(shoal_routes.CERTIFICATE_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await self._certificates.remove(call.parts["name"])
        return call.empty(204)

    @handles(shoal_routes.CERTIFICATE_RETRY)
    async def retry(self, call: Call) -> web.StreamResponse:
        name, apps = call.parts["name"], caller_apps()
        if apps and name.lower() not in domains_of(self._backend.operations.memory, apps):
            raise NotFound(f"your apps have no domain {name}")
        await self._certificates.retry(name)
        return call.empty(204)
