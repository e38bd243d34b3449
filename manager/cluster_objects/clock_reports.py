"""The clock problems of nodes whose agents this manager may be unable to query.

A wrong clock makes TLS fail, so these problems do not arrive with the nodes' usage. They are
kept in memory, because each node tells every manager again while its problem lasts.
A node signs its report together with a challenge, which names this process and a time. The
report counts from that time, so sending it again has no effect.
"""

from collections.abc import Mapping

from shoal.common.clock import monotonic
from shoal.common.random_values import new_hex_id
from shoal.model.api.host_problems import HostProblem
from shoal.model.errors import Unauthenticated
from shoal.model.ids import NodeID

_KEPT_INTERVALS = 2.5


class ClockReports:
    """The latest reports of each node."""

    def __init__(self) -> None:
        self._reports: dict[tuple[NodeID, str], tuple[HostProblem, float]] = {}
        self._process = new_hex_id()

    def challenge(self) -> str:
        return f"{self._process} {monotonic():f}"

    def note(self, node: NodeID, problem: HostProblem, interval: float, challenge: str) -> None:
        """Keep a problem that its node repeats every `interval` seconds."""
        process, _, asked_at = challenge.partition(" ")
        if process != self._process or not asked_at.replace(".", "", 1).isdecimal():
            raise Unauthenticated("the report does not answer a challenge of this manager")
        until = min(float(asked_at), monotonic()) + _KEPT_INTERVALS * interval
        if (kept := self._reports.get((node, problem.id))) is None or until > kept[1]:
            self._reports[node, problem.id] = problem, until

    def current(self) -> Mapping[NodeID, tuple[HostProblem, ...]]:
        """Return the problems by node, and forget those that were not repeated."""
        now = monotonic()
        self._reports = {key: kept for key, kept in self._reports.items() if kept[1] > now}
        found: dict[NodeID, tuple[HostProblem, ...]] = {}
        for (node, _), (problem, _) in self._reports.items():
            found[node] = (*found.get(node, ()), problem)
        return found
