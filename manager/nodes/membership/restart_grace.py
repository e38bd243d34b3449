"""Extends the grace period of nodes whose agent is restarting. Runs on the leader.

When a host's daemons are killed or upgraded, the agent's session ends for 0.5 to 10 s while its
containers keep running. So before a node's grace period ends, its agent's port is probed. If
the connection is accepted or refused, the host is up, and
`manager.orchestration.nodes.node_health` waits longer, up to a limit. A host without
power or network gets no extra time. Both results are stored in the node, and `node_health`
waits for one, so a busy leader or a slow store does not mark a live host down.
`answering_hosts` takes over where the wait is long.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

import structlog
from msgspec.structs import replace

from manager.nodes.membership.port_probe import Probe, probe_all
from manager.orchestration.nodes.node_health import (
    awaits_probe,
    cluster_grace_period,
    in_grace_period,
    last_heard,
)
from manager.state.app_policies.job_runs import is_run
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.app_policies.unattended_tasks import is_unattended
from manager.state.serving import is_down, is_wanted_and_running
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Event, Group, Update
from shoal.model.objects import Node
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

PROBE_EARLY = timedelta(seconds=1)
"""How long before the end of the grace period a host is probed, to leave time for the write."""


def needs_probe(event: Event, _: View) -> bool:
    return isinstance(event.after, Node) and awaits_probe(event.after)


def is_watched(view: View, node: Node) -> bool:
    """Whether the node's host has answered, and its tasks depend on that for long."""
    if is_unattended(node):
        tasks = view.tasks_of_node(node.id)
        return any(is_wanted_and_running(task) or is_run(view, task) for task in tasks)
    return node.answered_at is not None and is_restarting(view, node)


def without_answer(node: Node, now: datetime) -> Group:
    """Return the change that records that a node's host is silent."""
    why = Why.NO_RESPONSE().text
    message = node.message if is_down(node) else why
    changed = replace(node, message=message, answered_at=None, updated_at=now)
    return Group((Update(changed),), reason=why)


class RestartGrace:
    """Probes the agent port (`is_host_up`) of nodes that lost their session."""

    def __init__(self, memory: Memory, commit: Commit, clock: Clock, is_host_up: Probe) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._is_host_up = is_host_up

    async def reconcile(self) -> float | None:
        """Probe the hosts whose grace period is about to end, and record the results."""
        lost = filter(awaits_probe, self._memory.nodes())
        due = [(self._due(node), node) for node in lost if not is_watched(self._memory, node)]
        now = self._clock.now()
        if ready := [node for at, node in due if at <= now]:
            await self._probe_hosts(ready)
            return 0.0
        return (min(at for at, _ in due) - now).total_seconds() if due else None

    def _due(self, node: Node) -> datetime:
        return last_heard(node) + cluster_grace_period(self._memory) - PROBE_EARLY

    async def _probe_hosts(self, nodes: Sequence[Node]) -> None:
        addresses = {node.id: node.addr for node in nodes}
        answers = await probe_all(self._is_host_up, addresses)
        silent = {key: addresses[key] for key, answered in answers.items() if not answered}
        answers = {**answers, **await probe_all(self._is_host_up, silent)}
        groups = [
            self._with_result(node, has_answered=answers[node.id])
            for probed in nodes
            if (node := self._memory.node(probed.id)) is not None
            and in_grace_period(node)
            and node.lost_since == probed.lost_since
        ]
        await self._commit.write(groups)

    def _with_result(self, node: Node, *, has_answered: bool) -> Group:
        now = self._clock.now()
        if not has_answered:
            return without_answer(node, now)
        _log.info("node gets more time: its host answers", node=node.id)
        changed = replace(node, answered_at=now, updated_at=now)
        return Group((Update(changed),), reason="its host answers")
