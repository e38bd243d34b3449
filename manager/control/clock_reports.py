"""The clock problems of nodes whose agents this manager may be unable to query.

A wrong clock makes TLS fail, so these problems do not arrive with the nodes' usage. They are
kept in memory, because each node tells every manager again while its problem lasts.
"""

from collections.abc import Mapping

from shoal.common.clock import monotonic
from shoal.model.api.host_problems import HostProblem
from shoal.model.ids import NodeID

_KEPT_INTERVALS = 2.5


class ClockReports:
    """The latest reports of each node."""

    def __init__(self) -> None:
        self._reports: dict[tuple[NodeID, str], tuple[HostProblem, float]] = {}

    def note(self, node: NodeID, problem: HostProblem, interval: float) -> None:
        """Keep a problem that its node repeats every `interval` seconds."""
        self._reports[node, problem.id] = problem, monotonic() + _KEPT_INTERVALS * interval

    def current(self) -> Mapping[NodeID, tuple[HostProblem, ...]]:
        """Return the problems by node, and forget those that were not repeated."""
        now = monotonic()
        self._reports = {key: kept for key, kept in self._reports.items() if kept[1] > now}
        found: dict[NodeID, tuple[HostProblem, ...]] = {}
        for (node, _), (problem, _) in self._reports.items():
            found[node] = (*found.get(node, ()), problem)
        return found
