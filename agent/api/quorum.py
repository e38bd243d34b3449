"""`/shoal/v1/host/quorum` and `/shoal/v1/host/store`. They need no quorum."""

import asyncio

from aiohttp import web

from agent.api.cluster import ClusterGateway
from agent.cluster.manager_contacts import ManagerContacts
from agent.cluster.node_lifecycle import NodeLifecycle
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.unix_client import LOCAL_MANAGER, UnixClient
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.programs.raft_log_file import read_commit
from shoal.common.host.store_socket import store_socket
from shoal.model.api.quorum import StoreState
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import Unavailable
from shoal.model.store_health import store_damage


class QuorumHandlers:
    """Tells `shoal cluster recover` which managers are left, and how new their stores are."""

    def __init__(self, membership: NodeLifecycle, gateway: ClusterGateway) -> None:
        self._membership = membership
        self._gateway = gateway
        self._contacts = ManagerContacts(membership)

    @handles(shoal_routes.HOST_STORE)
    async def store(self, call: Call) -> web.StreamResponse:
        return call.json(await self._state())

    @handles(shoal_routes.HOST_STORE_DIGEST)
    async def digest(self, call: Call) -> web.StreamResponse:
        socket = store_socket(self._membership.config)
        manager = UnixClient(LOCAL_MANAGER, socket, caller_headers, wait_seconds=0, max_idle=0)
        return await reverse_proxy.forward(call, manager)

    @handles(shoal_routes.HOST_QUORUM)
    async def quorum(self, call: Call) -> web.StreamResponse:
        return call.json(await self._contacts.ask(await self._state()))

    async def _state(self) -> StoreState:
        agent, config = self._membership.agent, self._membership.config
        damage = store_damage(await asyncio.to_thread(HostProblems(config.run).all))
        try:
            commit, at = await asyncio.to_thread(read_commit, config.state)
        except OSError as error:
            if not damage:
                raise Unavailable(f"cannot read the store of this host: {error}") from error
            commit, at = 0, None
        return StoreState(
            has_quorum=await self._gateway.has_quorum(),
            incarnation=agent.worker.stamp.incarnation if agent is not None else 0,
            commit=commit,
            written_at=at,
            damage=damage,
        )
