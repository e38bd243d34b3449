"""Certificates and CA of the ingress: HTTP handlers over `manager.control.certificates`."""

from aiohttp import web

from manager.api.backend import Backend
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.model.ingress.certificates import (
    CA_ROUTE,
    CERTIFICATES_ROUTE,
    IngressRoot,
    OwnCertificate,
)


class CertificateHandlers:
    """No answer has a private key."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._certificates = backend.operations.certificates

    def add_to(self, router: Router) -> None:
        """Add the routes."""
        router.add("GET", CA_ROUTE, self.root)
        router.add("GET", CERTIFICATES_ROUTE, self.list_certificates)
        router.add("POST", CERTIFICATES_ROUTE, self.add)
        router.add("DELETE", CERTIFICATES_ROUTE + "/{name}", self.remove)
        router.add("POST", CERTIFICATES_ROUTE + "/{name}/retry", self.retry)

    async def root(self, call: Call) -> web.StreamResponse:
        return call.json(IngressRoot(certificate=await self._certificates.root()))

    async def list_certificates(self, call: Call) -> web.StreamResponse:
        return call.json((await self._backend.read(call)).certificates.statuses())

    async def add(self, call: Call) -> web.StreamResponse:
        given = await call.body(OwnCertificate)
        return call.json(await self._certificates.add(given.pem), 201)

    async def remove(self, call: Call) -> web.StreamResponse:
        await self._certificates.remove(call.parts["name"])
        return call.empty(204)

    async def retry(self, call: Call) -> web.StreamResponse:
        await self._certificates.retry(call.parts["name"])
        return call.empty(204)
