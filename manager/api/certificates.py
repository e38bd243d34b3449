"""Certificates and CA of the ingress: HTTP handlers over `manager.control.certificates`."""

from aiohttp import web

from manager.api.backend import Backend
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api import shoal_routes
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
        return call.json((await self._backend.read(call)).certificates.statuses())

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
        await self._certificates.retry(call.parts["name"])
        return call.empty(204)
