"""`/shoal/versions` and `/shoal/v1/apps`: HTTP handlers over `manager.apps`."""

from aiohttp import web

from manager.api.backend import Backend
from shoal import __version__
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.model.app_api import API_VERSION, VERSIONS_PATH, ApiVersions


class AppHandlers:
    """The handlers of apps."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def add_to(self, router: Router) -> None:
        """Add the routes."""
        router.add("GET", VERSIONS_PATH, self.versions)

    async def versions(self, call: Call) -> web.StreamResponse:
        return call.json(ApiVersions(versions=(API_VERSION,), release=__version__))
