"""`/grpc` and `/session`: the two connections of buildx and `docker compose build`."""

from aiohttp import web

from agent.build.buildkit.connections import HTTP2, SessionOffer
from agent.build.buildkit.server import BuildKitServer
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes


class BuildKitHandlers:
    """Handlers for the gRPC and session connections that BuildKit clients open."""

    def __init__(self, server: BuildKitServer) -> None:
        self._server = server

    @handles(docker_routes.BUILDKIT_GRPC)
    async def grpc(self, call: Call) -> web.StreamResponse:
        return await self._server.serve(call)

    @handles(docker_routes.BUILDKIT_SESSION)
    async def session(self, call: Call) -> web.StreamResponse:
        offer = SessionOffer.from_headers(call.request.headers.items())
        client = call.upgrade(HTTP2)
        await self._server.sessions.serve(client, offer)
        return client.close()
