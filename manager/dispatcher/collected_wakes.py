"""Lets a flood of new nodes or new tasks share messages to the agents.

Every agent must learn of each new node, and a mass start gives a node its tasks one at a time.
Sent one by one, such messages would grow faster than the cluster. They only add something, so
they can wait. They do so only in a flood: a single change, even one for all, is sent at once.
"""

import asyncio
from collections.abc import Iterable

from manager.dispatcher.sessions import Sessions
from manager.state.view import View
from shoal.common.clock import monotonic
from shoal.model.ids import NodeID

WAKES_PER_SECOND, SPARE_WAKES = 30, 100
"""A flood exceeds this rate by one wake for each session, and the spare ones."""
QUIET_SECONDS_PER_NODE = 0.001
"""A flood has ended after this time without a change."""
MOST_SECONDS_PER_NODE = 0.01
"""The longest wait. It grows with the cluster, so the rate of messages does not."""


class CollectedWakes:
    """Wakes sessions at once, or together when a flood of changes has ended."""

    def __init__(self, view: View, sessions: Sessions) -> None:
        self._view = view
        self._sessions = sessions
        self._waiting: dict[NodeID, None] = {}
        self._new_peers: set[NodeID] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._latest = 0.0
        self._excess = 0.0
        self._woken_at = 0.0

    def add_peer(self, peer: NodeID) -> None:
        """Wake all sessions, for a node that they have to learn of."""
        if self._sessions.nodes:
            self._new_peers.add(peer)
            self.add(self._sessions.nodes)

    def announce(self, node: NodeID) -> None:
        """End the wait if it keeps this node from the others."""
        if node in self._new_peers:
            self._wake()

    def add(self, nodes: Iterable[NodeID]) -> None:
        """Wake these nodes' sessions now, or in a flood set the time for that."""
        self._waiting.update(dict.fromkeys(nodes))
        room = len(self._sessions.nodes) + SPARE_WAKES - self._present_excess()
        if len(self._waiting) <= room:
            self._wake()
            return
        now, cluster_size = monotonic(), self._view.node_count
        if self._timer is None:
            self._latest = now + cluster_size * MOST_SECONDS_PER_NODE
        else:
            self._timer.cancel()
        seconds = min(cluster_size * QUIET_SECONDS_PER_NODE, self._latest - now)
        self._timer = asyncio.get_running_loop().call_later(seconds, self._wake)

    def _wake(self) -> None:
        most = len(self._sessions.nodes) + SPARE_WAKES
        self._excess = min(most, self._present_excess() + len(self._waiting))
        self._woken_at = monotonic()
        for node in self._waiting:
            if (session := self._sessions.of(node)) is not None:
                session.wake()
        if self._timer is not None:
            self._timer.cancel()
        self._waiting, self._new_peers, self._timer = {}, set(), None

    def _present_excess(self) -> float:
        return max(0.0, self._excess - (monotonic() - self._woken_at) * WAKES_PER_SECOND)
