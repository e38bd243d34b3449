"""Fetches the firewall findings of `shoal doctor` from the nodes on a broken ingress path."""

import math
from collections.abc import Container, Mapping, Sequence

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.monitoring.problems.ingress_paths import suspected_nodes
from manager.state.view import View
from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.node_checks.ingress_checks import FirewallFinding
from shoal.model.api.routes.shoal_routes import HOST_FIREWALLS
from shoal.model.ids import NodeID

_ANSWER_SECONDS, _FRESH_SECONDS = 2.0, 30.0
_MAX_NODES = 8


class FirewallFindings:
    """The last findings of each suspected node."""

    def __init__(self, view: View, ask: AskAgent) -> None:
        self._view = view
        self._queries = NodeQueries(ask, _ANSWER_SECONDS)
        self._asked_at: dict[NodeID, float] = {}
        self.found: Mapping[NodeID, Sequence[FirewallFinding]] = {}

    async def update(
        self, usages: Mapping[NodeID, HostUsage], answering: Container[NodeID]
    ) -> None:
        """Ask the suspected nodes whose findings are old."""
        nodes = [n for n in suspected_nodes(self._view, usages) if n in answering][:_MAX_NODES]
        now, path = monotonic(), HOST_FIREWALLS.path()
        due = [n for n in nodes if now - self._asked_at.get(n, -math.inf) >= _FRESH_SECONDS]
        self._asked_at = {n: now if n in due else self._asked_at[n] for n in nodes}
        found = {node: self.found[node] for node in nodes if node in self.found}
        if due:
            answers = await run_by_key(
                (node, self._queries.read_or_none(node, path, list[FirewallFinding]))
                for node in due
            )
            found |= {node: answer for node, answer in answers.items() if answer is not None}
        self.found = found
