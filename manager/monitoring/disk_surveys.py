"""Fetches the measurements of `shoal df` from the nodes whose disks are nearly full."""

import math
from collections.abc import Container, Mapping

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.monitoring.problems.disk_contents import lacks_bytes
from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.routes.usage_routes import HOST_DISK
from shoal.model.api.usage import HostDisk
from shoal.model.ids import NodeID

_ANSWER_SECONDS = 4.0
_FRESH_SECONDS, _SHORT_SECONDS = 600.0, 60.0
"""Each request makes a node read all its directories."""
_LARGE_CHANGE = 0.01
_MAX_NODES = 8


class DiskSurveys:
    """The last measurements of each such node."""

    def __init__(self, ask: AskAgent) -> None:
        self._queries = NodeQueries(ask, _ANSWER_SECONDS)
        self._asked_at: dict[NodeID, float] = {}
        self.found: Mapping[NodeID, HostDisk] = {}

    async def update(
        self, usages: Mapping[NodeID, HostUsage], answering: Container[NodeID]
    ) -> None:
        """Ask the nodes whose measurements are old."""
        full = (node for node, usage in usages.items() if lacks_bytes(usage))
        nodes, now = (
            sorted(node for node in full if node in answering)[:_MAX_NODES],
            monotonic(),
        )
        asked_at = {node: self._asked_at.get(node, -math.inf) for node in nodes}
        found = {node: self.found[node] for node in nodes if node in self.found}
        due = [n for n in nodes if now - asked_at[n] >= _lifetime(found.get(n), usages[n])]
        if due:
            answers = await run_by_key(
                (node, self._queries.read_or_none(node, HOST_DISK.path(), HostDisk))
                for node in due
            )
            found |= {node: disk for node, disk in answers.items() if disk is not None}
        self._asked_at, self.found = asked_at | dict.fromkeys(due, now), found


def _lifetime(disk: HostDisk | None, usage: HostUsage) -> float:
    """Return for how many seconds a node's last answer serves."""
    if disk is None or disk.is_measuring:
        return _SHORT_SECONDS
    change = abs(usage.disk_bytes - usage.free_disk_bytes - disk.disk.used)
    return _SHORT_SECONDS if change >= _LARGE_CHANGE * usage.disk_bytes else _FRESH_SECONDS
