"""`/shoal/v1/host/quorum` and `/shoal/v1/host/store`. They need no running manager."""

import asyncio

from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.cluster.host_cluster import HostCluster
from agent.cluster.manager_contacts import ManagerContacts
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.host.raft_log_file import read_commit
from shoal.model.api import shoal_routes
from shoal.model.api.quorum import StoreState
from shoal.model.errors import Unavailable


class QuorumHandlers:
    """Tells `shoal cluster recover` which managers are left, and how new their stores are."""

    def __init__(self, membership: HostCluster, gateway: ClusterGateway) -> None:
        self._membership = membership
        self._gateway = gateway
        self._contacts = ManagerContacts(membership)
        gateway.why_no_quorum = self._contacts.why_no_quorum

    @handles(shoal_routes.HOST_STORE)
    async def store(self, call: Call) -> web.StreamResponse:
        return call.json(await self._state())

    @handles(shoal_routes.HOST_QUORUM)
    async def quorum(self, call: Call) -> web.StreamResponse:
        return call.json(await self._contacts.ask(await self._state()))

    async def _state(self) -> StoreState:
        agent = self._membership.agent
        try:
            commit, at = await asyncio.to_thread(read_commit, self._membership.config.state)
        except OSError as error:
            raise Unavailable(f"cannot read the store of this host: {error}") from error
        return StoreState(
            has_quorum=await self._gateway.has_quorum(),
            incarnation=agent.worker.stamp.incarnation if agent is not None else 0,
            commit=commit,
            written_at=at,
        )
