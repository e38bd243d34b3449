"""Adds and deletes the records of nodes whose daemons restart. Runs on the leader.

A record ends when this leader has seen one session of the node for `SETTLE_SECONDS`. Stored
times would not do: after all managers have stopped, the store still shows the old sessions.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.orchestration.nodes.node_health import awaits_probe, latest_due
from manager.state.app_policies.restarting_nodes import (
    is_overdue,
    is_restarting,
    may_miss_announcements,
    recorded_restarts,
)
from manager.state.keyed_changes import insert
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.stalls import stalled_since
from shoal.common.clock import Clock, monotonic
from shoal.model.changes import Change, Delete, Event, Update
from shoal.model.nodes.release import needs_upgrade
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import Node
from shoal.model.states import NodeState

SETTLE_SECONDS = 30.0
"""Longer than a stopped manager's sessions stay in the store, plus the first probe."""


def affects_restarts(event: Event, view: View) -> bool:
    if isinstance(event.after, Node) and _awaits_upgrade(event.after):
        return True
    return isinstance(event.object, NodeRestart) or bool(view.all_keyed(NodeRestart))


class RestartRecords:
    """Presumes restarts that could not be announced, and ends those that are over."""

    def __init__(self, memory: Memory, commit: Commit, clock: Clock) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._connected_at: dict[tuple[str, int], float] = {}
        """When this leader first saw a session together with a version of its node's record."""

    async def reconcile(self) -> float | None:
        changes = list(self._presumed())
        waits: list[float] = []
        earlier, self._connected_at = self._connected_at, {}
        for node, record in recorded_restarts(self._memory):
            if node.session is not None and node.is_connected:
                key = (node.session.session, record.guard)
                since = self._connected_at[key] = earlier.get(key, monotonic())
                if (left := since + SETTLE_SECONDS + stalled_since(since) - monotonic()) > 0:
                    waits.append(left)
                else:
                    changes.append(Delete(record))
            elif node.state is not NodeState.READY:
                changes.append(Delete(record))
            elif (seconds := self._until_overdue(node)) is not None:
                if seconds > 0:
                    waits.append(seconds)
                else:
                    changes.append(Update(replace(record, overdue_loss=node.lost_since)))
        if not changes:
            return min(waits, default=None)
        await self._commit.write_each("restart of a node's daemons", changes)
        return 0.0

    def _until_overdue(self, node: Node) -> float | None:
        view = self._memory
        if node.lost_since is None or is_overdue(view, node) or not is_restarting(view, node):
            return None
        return (latest_due(view, node.lost_since) - self._clock.now()).total_seconds()

    def _presumed(self) -> Iterator[Change]:
        is_restarting_too = (
            _has_answered if may_miss_announcements(self._memory) else _awaits_upgrade
        )
        now = self._clock.now()
        for node in filter(is_restarting_too, self._memory.nodes()):
            if self._memory.keyed(NodeRestart, node.id) is None:
                name = NodeRestart.id_for(node.id)
                yield insert(
                    NodeRestart(id=name, created_at=now, updated_at=now, is_presumed=True)
                )


def _has_answered(node: Node) -> bool:
    return awaits_probe(node) and node.answered_at is not None


def _awaits_upgrade(node: Node) -> bool:
    """Whether a node was stopped with all others, and has not begun to skip versions yet."""
    return _has_answered(node) and needs_upgrade(node.description)
