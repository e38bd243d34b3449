"""Extends the grace period of nodes whose agent is restarting. Runs on the leader.

When a host's daemons are killed or upgraded, the agent's session ends for 0.5 to 10 s while its
containers keep running. So before a node's grace period ends, its agent's port is probed. If
the connection is accepted or refused, the host is up, and
`manager.orchestration.orchestrator.node_health` waits longer, up to a limit. A host without
power or network gets no extra time. Unresponsive hosts are probed twice, because a busy leader
may miss a response.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

import msgspec
import structlog

from manager.membership.port_probe import Probe, probe_all
from manager.orchestration.orchestrator.node_health import (
    cluster_grace_period,
    in_grace_period,
    last_heard,
)
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Group, Update
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

PROBE_EARLY = timedelta(seconds=1)
"""How long before the end of the grace period a host is probed, to leave time for the write."""


class RestartGrace:
    """Probes the agent port (`is_host_up`) of nodes that lost their session."""

    def __init__(self, memory: Memory, commit: Commit, clock: Clock, is_host_up: Probe) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._is_host_up = is_host_up
        self._probed: dict[NodeID, datetime] = {}  # the due time of each node's last probe

    async def reconcile(self) -> float | None:
        """Probe the hosts whose grace period is about to end, and record which responded."""
        due = {
            node.id: self._due(node) for node in self._memory.nodes() if in_grace_period(node)
        }
        self._probed = {node: at for node, at in self._probed.items() if due.get(node) == at}
        pending = {node: at for node, at in due.items() if node not in self._probed}
        now = self._clock.now()
        if ready := {node: at for node, at in pending.items() if at <= now}:
            self._probed |= ready
            await self._probe_hosts(list(ready))
            return 0.0
        return (min(pending.values()) - now).total_seconds() if pending else None

    def _due(self, node: Node) -> datetime:
        return last_heard(node) + cluster_grace_period(self._memory) - PROBE_EARLY

    async def _probe_hosts(self, nodes: Sequence[NodeID]) -> None:
        found = (node for key in nodes if (node := self._memory.node(key)) is not None)
        addresses = {node.id: node.addr for node in found if node.addr}
        answers = await probe_all(self._is_host_up, addresses)
        silent = {key: addresses[key] for key, answered in answers.items() if not answered}
        answers = {**answers, **await probe_all(self._is_host_up, silent)}
        alive = (self._memory.node(key) for key, answered in answers.items() if answered)
        groups = [
            self._with_answer(node)
            for node in alive
            if node is not None and in_grace_period(node)
        ]
        if groups:
            await self._memory.wait_for((await self._commit.commit(groups)).revision)

    def _with_answer(self, node: Node) -> Group:
        now = self._clock.now()
        _log.info("node gets more time: its host answers", node=node.id)
        changed: Node = msgspec.structs.replace(node, answered_at=now, updated_at=now)
        return Group((Update(changed),), reason="its host answers")
