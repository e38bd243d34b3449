"""Carries out demotions, while this manager is the leader.

A demoted manager is removed from the etcd members, then from the list of managers. If that
would lose the quorum, it is tried again when managers or their sessions change. A promotion
needs nothing here: the promoted node joins by itself.
"""

import structlog

from manager.nodes.membership.members_service import ManagerList
from manager.store.memory import Memory
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.states import NodeRole

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 5.0


class Demotions:
    """Removes managers whose desired role is worker."""

    def __init__(self, memory: Memory, manager_list: ManagerList) -> None:
        self._memory = memory
        self._manager_list = manager_list

    async def reconcile(self) -> float | None:
        delayed = [node for node in self._due() if not await self._demote(node)]
        return RETRY_SECONDS if delayed else None

    def _due(self) -> list[NodeID]:
        return [
            node.id
            for node in self._memory.manager_nodes()
            if node.manager is not None and node.spec.role == NodeRole.WORKER.value
        ]

    async def _demote(self, node: NodeID) -> bool:
        try:
            await self._manager_list.remove(node)
        except ClusterError as error:
            _log.warning("demotion delayed", node=node, reason=str(error))
            return False
        _log.info("manager demoted", node=node)
        return True
