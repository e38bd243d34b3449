"""`/shoal/v1/mesh`: the mesh's members, and the paths between them.

Reads also work without a quorum, because a broken mesh may be the reason for its loss.
"""

import asyncio
from contextlib import suppress

from aiohttp import web

from manager.agents.node_queries import NodeQueries
from manager.api.backend import Backend
from manager.state.mesh.admission import NO_MESH
from manager.state.mesh.topology import topology_of
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.mesh import HostMesh, JoinPort, MemberStatus, MeshCandidate, MeshStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import ClusterError, NotFound
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.mesh_health.report import health_of
from shoal.model.states import NodeState

_CATCH_UP_SECONDS = 1.5
_ANSWER_SECONDS = 4.0
_MTU_ANSWER_SECONDS = 25.0


class MeshHandlers:
    """The mesh handlers of a manager."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._queries = NodeQueries(backend.ask_agent, _ANSWER_SECONDS)
        self._mtu_queries = NodeQueries(backend.ask_agent, _MTU_ANSWER_SECONDS)

    @handles(shoal_routes.MESH_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        return call.json(await self._status(call))

    @handles(shoal_routes.MESH_HEALTH)
    async def health(self, call: Call) -> web.StreamResponse:
        return call.json(await asyncio.to_thread(health_of, await self._status(call)))

    async def _status(self, call: Call) -> MeshStatus:
        measure_mtu = call.flag("mtu")
        topology = await self._topology(call)
        if topology is None:
            return MeshStatus()
        members = await run_all(
            self._member(peer, measure_mtu=measure_mtu) for peer in topology.peers
        )
        return MeshStatus(subnet=topology.subnet, members=tuple(members))

    @handles(shoal_routes.MESH_TOPOLOGY)
    async def topology(self, call: Call) -> web.StreamResponse:
        topology = await self._topology(call)
        if topology is None:
            raise NotFound(NO_MESH)
        return call.json(topology)

    @handles(shoal_routes.MESH_MEMBER_ADD)
    async def add_member(self, call: Call) -> web.StreamResponse:
        candidate = await call.body(MeshCandidate)
        return call.json(await self._backend.operations.mesh.admit(candidate))

    @handles(shoal_routes.MESH_MEMBER_REMOVE)
    async def remove_member(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.mesh.withdraw(call.parts["address"])
        return call.empty()

    @handles(shoal_routes.MESH_JOIN_PORT)
    async def set_join_port(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(JoinPort)
        await self._backend.operations.mesh.set_join_port(is_open=wanted.is_open)
        return call.empty()

    async def _topology(self, call: Call) -> MeshTopology | None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_SECONDS):
                await self._backend.catch_up(call)
        return topology_of(self._backend.operations.memory)

    async def _member(self, peer: MeshPeer, *, measure_mtu: bool) -> MemberStatus:
        """Ask a host for its paths. A node that is down is not asked, to avoid the timeout."""
        node = self._backend.operations.memory.node(NodeID(peer.node_id))
        if node is None:
            return MemberStatus(peer=peer, is_silent=True, error="it has not joined yet")
        if node.state is NodeState.DOWN:
            return MemberStatus(peer=peer, is_silent=True, error="the node is down")
        target = shoal_routes.MESH_HOST_STATUS.path() + ("?mtu=1" if measure_mtu else "")
        queries = self._mtu_queries if measure_mtu else self._queries
        try:
            host = await queries.read(node.id, target, HostMesh)
        except ClusterError as error:
            return MemberStatus(peer=peer, is_silent=True, error=str(error))
        return MemberStatus(
            peer=peer, paths=host.paths, is_userspace=host.is_userspace, error=host.error
        )
