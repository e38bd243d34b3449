"""Lets a new leader quickly detect nodes that failed together with a manager.

Tasks are placed only on nodes that have a session with a manager. A dead manager's sessions
stay in the store until its lease expires: 3 s, or more if etcd lost its leader too. So a new
leader probes each manager once. If one does not respond, its sessions and its own node's
session are marked as suspect (`Node.doubted`), which starts their grace period at once. Live
nodes are unharmed: their agents reconnect immediately, and hosts that respond get more time
(`restart_grace`).

Time during which the store was unavailable does not count toward the grace period.
"""

import asyncio
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta

import msgspec
import structlog

from manager.nodes.membership.port_probe import Probe, probe_all
from manager.orchestration.nodes.node_health import in_grace_period, last_heard
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Group, Update
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 0.1
MAX_SILENCE_SECONDS = 1.5
"""How far a grace period may be backdated, in seconds.

A leader takeover is faster than this. The rest of the grace period is for agents to find
another manager, and for probing their hosts.
"""


async def reset_grace(
    memory: Memory, commit: Commit, now: datetime, seconds_in_store: float
) -> None:
    """Restart the grace period of nodes that were lost while the store was unavailable.

    Called before the control loop starts. Otherwise, after an outage of a single-member store,
    the leader would replace all tasks although they kept running.
    """
    since = now - timedelta(seconds=seconds_in_store)
    while groups := [
        Group((Update(_with_new_grace(node, now)),), reason="store was unavailable")
        for node in memory.nodes()
        if in_grace_period(node) and last_heard(node) < since
    ]:
        if (await commit.write(groups)).conflicts:
            await asyncio.sleep(RETRY_SECONDS)


class LeaderFailover:
    """Marks the sessions of unreachable managers as suspect (`Node.doubted`).

    Args:
        me: this manager.
        is_reachable: whether the manager at an address responds.
        seconds_in_store: how long this manager has been able to accept sessions.
        silence: how many seconds the previous leader has been unresponsive.
    """

    def __init__(
        self,
        memory: Memory,
        commit: Commit,
        clock: Clock,
        me: NodeID,
        is_reachable: Probe,
        seconds_in_store: float,
        silence: float,
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._me = me
        self._is_reachable = is_reachable
        seconds = min(silence, seconds_in_store, MAX_SILENCE_SECONDS)
        self._silent_since = clock.now() - timedelta(seconds=seconds)
        self._doubted: Mapping[NodeID, str] | None = None

    async def reconcile(self) -> float | None:
        """Probe the managers once, then retry until suspect sessions are marked."""
        if self._doubted is None:
            unreachable = await self._unreachable_managers()
            self._doubted = {
                node.id: node.session.session
                for node in self._memory.nodes()
                if node.session is not None
                and (node.session.manager in unreachable or node.id in unreachable)
            }
        if not (groups := tuple(self._groups(self._doubted, self._silent_since))):
            return None
        await self._commit.write(groups)
        return RETRY_SECONDS

    async def _unreachable_managers(self) -> frozenset[NodeID]:
        """Probe the managers that serve or have a session; return the unresponsive."""
        holders = {node.session.manager for node in self._memory.nodes() if node.session}
        asked = {
            node.id: node.manager.addr
            for node in self._memory.nodes()
            if node.id != self._me
            and node.manager is not None
            and (node.id in holders or node.session is not None)
        }
        answers = await probe_all(self._is_reachable, asked)
        return frozenset(node for node, answered in answers.items() if not answered)

    def _groups(self, doubted: Mapping[NodeID, str], since: datetime) -> Iterable[Group]:
        """Yield updates that mark the suspect sessions that are still unmarked."""
        now = self._clock.now()
        for node_id, session in doubted.items():
            node = self._memory.node(node_id)
            if node is None or node.session is None or node.session.session != session:
                continue
            if node.doubted != session:
                _log.info(
                    "session marked as doubted", node=node_id, manager=node.session.manager
                )
                changed: Node = msgspec.structs.replace(
                    node, doubted=session, lost_since=node.lost_since or since, updated_at=now
                )
                yield Group((Update(changed),), reason="its manager does not answer")


def _with_new_grace(node: Node, now: datetime) -> Node:
    changed: Node = msgspec.structs.replace(node, lost_since=now, message="", updated_at=now)
    return changed
