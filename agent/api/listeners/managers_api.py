"""The Engine API for managers: mutual TLS on TCP, open while this host is in a cluster.

Managers use it for `docker logs`, `exec` and `inspect` requests made on other nodes. A
manager's certificate is accepted only while its node is in the manager list of the last
assignment, so a demotion takes effect immediately. This host's own manager needs no entry.
"""

from typing import Protocol

from agent.cluster.node_facts import NodeFacts
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.server import EngineServer
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.tls import peer_of_transport, server_context
from shoal.model.api.routes.table import find_route
from shoal.model.errors import PermissionDenied


class Membership(NodeFacts, Protocol):
    """Tells when this host joins and leaves. Implemented by `NodeLifecycle`."""

    async def wait_for_identity(self) -> CurrentIdentity:
        """Wait until this host is a node; return its identity."""
        ...

    async def wait_until_left(self, current: CurrentIdentity) -> None:
        """Wait until this host leaves the cluster or gets another node identity."""
        ...


class ManagersApi:
    """Serves the Engine API with the node's certificate while the host is in a cluster."""

    def __init__(self, membership: Membership, server: EngineServer) -> None:
        self._membership = membership
        self._server = server

    async def run(self) -> None:
        """Listen whenever the host is a node, until cancelled."""
        while True:
            current = await self._membership.wait_for_identity()
            host = "::" if ":" in self._membership.config.address else "0.0.0.0"  # noqa: S104 - mTLS
            port, context = self._membership.config.agent_port, server_context(current)
            async with self._server.listening(host, port, context, self.guard):
                await self._membership.wait_until_left(current)

    def guard(self, call: Call) -> None:
        """Reject a request unless it comes from a manager of this host's cluster.

        Workers may read images, subject to `agent.api.images.sharing`, and call the other copy
        of a replicated volume, subject to `agent.replication.secondary`. They may also ask for
        the version.
        """
        peer = peer_of_transport(call.request.transport)
        agent, current = self._membership.agent, self._membership.identity
        if agent is None or current is None:
            raise PermissionDenied("this host is not part of a cluster")
        route, _ = find_route(call.request.method, call.path)
        if peer.cluster_id == current.get().cluster_id and route.workers:
            return
        managers = {manager.node_id for manager in agent.state().managers}
        if peer.cluster_id != current.get().cluster_id or peer.role is not Role.MANAGER:
            raise PermissionDenied(f"node {peer.node_id} is not a manager of this cluster")
        if peer.node_id not in managers and peer.node_id != current.get().node_id:
            raise PermissionDenied(f"node {peer.node_id} is no longer a manager")
