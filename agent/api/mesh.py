"""`/shoal/v1/mesh/host`: this host's side of the mesh. It needs no manager."""

from aiohttp import web

from agent.cluster.join_and_leave import JoinAndLeave
from agent.mesh.host_mesh import Mesh
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.mesh import MeshHostOptions, MeshMembership
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import InvalidArgument
from shoal.model.validate.mesh import canonical_options, check_membership

_MAX_WAIT_SECONDS = 300


class MeshHandlers:
    """Shows this host's paths, and sets up, repairs or removes its mesh."""

    def __init__(self, mesh: Mesh, commands: JoinAndLeave) -> None:
        self._mesh = mesh
        self._commands = commands

    @handles(shoal_routes.MESH_HOST_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        return call.json(await self._mesh.status(measure_mtu=call.flag("mtu")))

    @handles(shoal_routes.MESH_HOST_PREPARE)
    async def prepare(self, call: Call) -> web.StreamResponse:
        options = canonical_options(await call.body(MeshHostOptions))
        return call.json(await self._commands.prepare_mesh(options))

    @handles(shoal_routes.MESH_HOST_APPLY, stream=True)
    async def apply(self, call: Call) -> web.StreamResponse:
        seconds = _wait_seconds(call.text("wait") or "0")
        membership = await call.body(MeshMembership)
        check_membership(membership)
        await self._commands.apply_mesh(membership)
        if seconds:
            await self._mesh.wait_for_manager(seconds)
        return call.json(await self._mesh.status())

    @handles(shoal_routes.MESH_HOST_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await self._commands.remove_mesh()
        return call.empty(204)


def _wait_seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = -1
    if not 0 <= seconds <= _MAX_WAIT_SECONDS:
        raise InvalidArgument(
            f"wait must be 0 to {_MAX_WAIT_SECONDS} seconds, not {text[:60]!r}", field="wait"
        )
    return seconds
