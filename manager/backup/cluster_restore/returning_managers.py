"""On the leader, promotes the managers that survived a restore.

Promoted too early, a manager would reuse its old store. An agent with a worker certificate
deletes that store before starting a manager, so promotion waits for that certificate.

Until then the node has the role manager and the desired role worker, so constraints see no
change, and a restart of the leader loses nothing.
"""

from contextlib import closing

import structlog
from msgspec.structs import replace

from manager.agents.connector import AgentConnector
from manager.state.view import is_returning
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.pki.certificates import Role
from shoal.common.pki.tls import peer_of_transport
from shoal.model.changes import Update
from shoal.model.errors import ClusterError
from shoal.model.objects import Node
from shoal.model.states import NodeRole

_log = structlog.get_logger(__name__)

_RETRY_SECONDS = 0.5


class ReturningManagers:
    """Promotes each surviving manager once it connects with a worker certificate."""

    def __init__(
        self, memory: Memory, commit: Commit, agents: AgentConnector, clock: Clock
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._agents = agents
        self._clock = clock

    async def reconcile(self) -> float | None:
        due = [
            node
            for node in self._memory.manager_nodes()
            if is_returning(node) and node.is_connected
        ]
        for node in due:
            try:
                await self._promote_if_worker(node)
            except ClusterError as error:
                _log.debug("promotion delayed", node=node.id, reason=str(error))
        return _RETRY_SECONDS if due else None

    async def _promote_if_worker(self, node: Node) -> None:
        with closing((await self._agents.connect(node.id)).writer) as writer:
            if peer_of_transport(writer.transport).role is not Role.WORKER:
                return
        spec = replace(node.spec, role=NodeRole.MANAGER.value)
        promoted = replace(node, spec=spec, updated_at=self._clock.now())
        await self._commit.write_each("a manager returns after a restore", [Update(promoted)])
