"""Engine API routes that this agent does not support."""

from aiohttp import web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.errors import Unimplemented


class NotImplementedHandlers:
    """Responds with 501 and the reason."""

    @handles(
        docker_routes.CHECKPOINT_LIST,
        docker_routes.CHECKPOINT_CREATE,
        docker_routes.CHECKPOINT_REMOVE,
    )
    async def checkpoints(self, call: Call) -> web.StreamResponse:
        raise _error(call, "checkpoints are not supported")

    @handles(docker_routes.VOLUME_UPDATE)
    async def update_volume(self, call: Call) -> web.StreamResponse:
        raise _error(call, "cluster volumes (CSI) are not supported")

    @handles(docker_routes.PLUGIN_UNKNOWN_ACTION)
    async def plugin_action(self, call: Call) -> web.StreamResponse:
        raise _error(call, "the plugin actions are enable, disable, upgrade, set and push")


def _error(call: Call, reason: str) -> Unimplemented:
    return Unimplemented(f"{call.request.method} {call.path}: {reason}")
