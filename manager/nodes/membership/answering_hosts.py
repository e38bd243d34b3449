"""Keeps probing the hosts of nodes that are without an agent for long. Runs on the leader.

`restart_grace` stores a host's first answer in `Node.answered_at`. This controller writes only
once more, when the host has stopped answering.
"""

from collections.abc import Iterable

import structlog

from manager.nodes.membership.port_probe import Probe, probe_all
from manager.nodes.membership.restart_grace import is_watched, without_answer
from manager.orchestration.nodes.node_health import cluster_grace_period
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.stalls import stalled_since
from shoal.common.clock import Clock, monotonic
from shoal.model.changes import Event
from shoal.model.defaults import heartbeat_interval
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)


def may_start_watch(event: Event, _: View) -> bool:
    return not isinstance(event.after, Node) or event.after.answered_at is not None


class AnsweringHosts:
    """Probes each watched host once in a heartbeat interval.

    A host may be silent for about as long as a node with a session, so a short network fault
    moves no task, and a dead host fails over no later than usual.
    """

    def __init__(self, memory: Memory, commit: Commit, clock: Clock, is_host_up: Probe) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._is_host_up = is_host_up
        self._heard_at: dict[NodeID, float] = {}

    async def reconcile(self) -> float | None:
        view, began = self._memory, monotonic()
        nodes = [node for node in view.nodes() if is_watched(view, node)]
        answers = await probe_all(self._is_host_up, {node.id: node.addr for node in nodes})
        self._heard_at = {
            node: began if has_answered else self._heard_at.get(node, began)
            for node, has_answered in answers.items()
        }
        await self._record_silence(node for node in nodes if not answers[node.id])
        return heartbeat_interval(view.cluster()).total_seconds() if nodes else None

    async def _record_silence(self, silent: Iterable[Node]) -> None:
        view, groups = self._memory, []
        allowed = cluster_grace_period(view) + heartbeat_interval(view.cluster())
        for probed in silent:
            heard_at = self._heard_at[probed.id]
            if monotonic() - heard_at - stalled_since(heard_at) < allowed.total_seconds():
                continue
            node = view.node(probed.id)
            if node and is_watched(view, node) and node.lost_since == probed.lost_since:
                _log.warning("host no longer answers", node=node.id)
                groups.append(without_answer(node, self._clock.now()))
        await self._commit.write(groups)
