"""Handles `/networks/ID/connect` and `disconnect`, via a manager for remote containers."""

import msgspec
from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.engine.engine import Engine
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.container import EndpointSettings, EngineJSON
from shoal.model.errors import InvalidArgument, NotFound


class ConnectRequest(EngineJSON, frozen=True, kw_only=True):
    """The body of `POST /networks/ID/connect`."""

    container: str = ""
    endpoint_config: EndpointSettings = msgspec.field(default_factory=EndpointSettings)


class DisconnectRequest(EngineJSON, frozen=True, kw_only=True):
    """The body of `POST /networks/ID/disconnect`."""

    container: str = ""
    force: bool = False


class NetworkConnectHandlers:
    """Handlers that connect containers to networks, and disconnect them."""

    def __init__(self, engine: Engine, cluster: ClusterGateway) -> None:
        self._engine = engine
        self._cluster = cluster

    @handles(docker_routes.NETWORK_CONNECT)
    async def connect(self, call: Call) -> web.StreamResponse:
        await call.keep_json()
        request = await call.body(ConnectRequest)
        try:
            container = self._engine.find(_require_name(request.container))
        except NotFound as not_found:
            return await self._cluster.forward(call, not_found)
        await self._engine.network_endpoints.connect(
            container, call.parts["id"], request.endpoint_config
        )
        return call.empty(200)

    @handles(docker_routes.NETWORK_DISCONNECT)
    async def disconnect(self, call: Call) -> web.StreamResponse:
        await call.keep_json()
        request = await call.body(DisconnectRequest)
        try:
            container = self._engine.find(_require_name(request.container))
        except NotFound as not_found:
            try:
                return await self._cluster.forward(call, not_found)
            except NotFound:
                if request.force:  # a container that does not exist is on no network
                    return call.empty(200)
                raise
        await self._engine.network_endpoints.disconnect(container, call.parts["id"])
        return call.empty(200)


def _require_name(container: str) -> str:
    if not container:
        raise InvalidArgument(
            "Container: a container's name or id is needed", field="Container"
        )
    return container
