"""Stores that a node's daemons restart. Every manager can, since it is one write."""

import asyncio

import structlog

from manager.cluster_objects.store_writer import StoreWriter
from manager.state.keyed_changes import put
from manager.state.view import View, is_shutting_down
from shoal.common.clock import Clock
from shoal.model.changes import Group
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.nodes.restarts import ANNOUNCE_SECONDS, NodeRestart

_log = structlog.get_logger(__name__)


class RestartAnnouncements:
    """Takes the announcements of agents, and of this manager itself."""

    def __init__(self, writer: StoreWriter, view: View, clock: Clock) -> None:
        self._writer = writer
        self._view = view
        self._clock = clock

    async def store(self, node: NodeID) -> None:
        """Store the announcement, unless the node was removed or its machine shuts down.

        Raises:
            Unavailable: there is no quorum.
        """

        def decide() -> tuple[Group, None]:
            view, now = self._view, self._clock.now()
            if view.node(node) is None or is_shutting_down(view, node):
                return Group(()), None
            record = NodeRestart(id=NodeRestart.id_for(node), created_at=now, updated_at=now)
            return Group((put(view, record),), "its daemons restart"), None

        await self._writer.write(decide)

    async def before_stop(self, own_node: NodeID) -> None:
        """Announce this manager's stop, if the store takes that in time.

        Its agent stops later, and may then find no manager.
        """
        try:
            async with asyncio.timeout(ANNOUNCE_SECONDS):
                await self.store(own_node)
        except (ClusterError, TimeoutError) as error:
            _log.warning("restart not announced", reason=str(error) or "no answer in time")
