"""Session balancing: spreads the agents' sessions evenly over the managers.

A cluster's first manager has all sessions, and a restarted one has none. So a manager with more
sessions than another closes some; those agents reconnect to another manager within a few tenths
of a second. Runs on every manager.
"""

from collections import Counter
from collections.abc import Mapping

import structlog

from manager.dispatcher.sessions import AgentSession, Sessions
from manager.nodes.membership.port_probe import Probe, probe_all
from manager.orchestration.nodes.node_health import in_grace_period
from manager.state.view import managers_in
from manager.store.memory import Memory
from shoal.common.clock import monotonic
from shoal.model.ids import NodeID
from shoal.model.states import NodeState

_log = structlog.get_logger(__name__)

PAUSE_SECONDS = 3.0
"""Delay between checks, so that disconnected agents have time to open a new session."""
RETRY_SECONDS = 60.0
"""Delay after a check that found an imbalance but could not close any session."""
MOST_ENDED_AT_ONCE = 50
"""The most sessions to close at once; each reconnect resends all assignments."""
MOST_RECONNECTING = 0.01
"""While a larger share of the nodes looks for a manager, balancing would add to the load."""
TOLERATED_SHARE = 0.1
"""A manager may have this share of its sessions more than another, and at least one."""
LEAVE_ALONE_SECONDS = 600.0
"""How long a moved agent is exempt from balancing: it may reach no other manager."""


def surplus_sessions(held: Mapping[NodeID, int], me: NodeID) -> int:
    """Return how many sessions to close, given each reachable manager's count."""
    difference = held[me] - min(held.values())
    if _is_tolerated(held[me], min(held.values())):
        return 0
    return min(MOST_ENDED_AT_ONCE, max(1, difference // len(held)))


def _is_tolerated(own: int, other: int) -> bool:
    return own - other <= max(1, TOLERATED_SHARE * own)


class SessionBalancer:
    """Closes surplus sessions, so that their agents move to other managers.

    Args:
        memory: the cluster.
        sessions: this manager's sessions.
        me: this manager's node.
        listens: whether the manager at an address can be reached.
    """

    def __init__(self, memory: Memory, sessions: Sessions, me: NodeID, listens: Probe) -> None:
        self._memory = memory
        self._sessions = sessions
        self._me = me
        self._listens = listens
        self._moved_at: dict[NodeID, float] = {}

    async def reconcile(self) -> float | None:
        """Close surplus sessions; return seconds to the next check, None if balanced."""
        sessions = (node.session for node in self._memory.nodes() if node.session is not None)
        held = Counter(session.manager for session in sessions)
        fewer = {
            manager: address
            for manager, address in managers_in(self._memory).items()
            if not _is_tolerated(held[self._me], held[manager])
            and (node := self._memory.node(manager)) is not None
            and node.state is NodeState.READY
        }
        if not fewer:
            return None
        nodes = self._memory.nodes()
        if sum(map(in_grace_period, nodes)) > MOST_RECONNECTING * len(nodes):
            return PAUSE_SECONDS
        answers = await probe_all(self._listens, fewer)
        reached = {node: held[node] for node, answered in answers.items() if answered}
        count = surplus_sessions({**reached, self._me: held[self._me]}, self._me)
        now = monotonic()
        chosen = self._movable(now)[:count]
        for session in chosen:
            _log.info("session ended: another manager has fewer", node=session.node)
            self._moved_at[session.node] = now
            session.end_for_other_manager()
        return PAUSE_SECONDS if chosen else RETRY_SECONDS

    def _movable(self, now: float) -> list[AgentSession]:
        """Return the sessions that may be closed: never the local agent's."""
        self._moved_at = {
            node: at for node, at in self._moved_at.items() if now - at < LEAVE_ALONE_SECONDS
        }
        excluded = {self._me, *self._moved_at}
        return [session for session in self._sessions.open() if session.node not in excluded]
