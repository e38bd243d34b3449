"""Turns one node's reports about one service into totals and rates. Pure."""

from shoal.model.ids import TaskID
from shoal.model.traffic import REPORT_SECONDS, NodeTraffic, Sides, TaskLoad, Watched

SILENT_SECONDS = 3 * REPORT_SECONDS
_MIN_INTERVAL = REPORT_SECONDS / 2


class NodeLoad:
    """A node's part of a service's `Traffic`. Totals never decrease."""

    def __init__(self, watched: Watched) -> None:
        self._watched = watched
        self._last: NodeTraffic | None = None
        self._rates_from: NodeTraffic | None = None
        self._has_rates = False
        self._received_at = 0.0
        self._lost_sides = Sides()  # what a restarted agent no longer reports
        self.requests = 0
        self.requests_per_second = 0.0
        self.sides = Sides()
        self.connections = 0
        self.tasks: dict[TaskID, TaskLoad] = {}
        self.lacks_sides = False

    def is_current(self, now: float) -> bool:
        """Whether the numbers are recent and complete; rates need two reports."""
        is_complete = self._has_rates or bool(self._watched.canary)
        is_recent = self._last is not None and now - self._received_at < SILENT_SECONDS
        return is_complete and is_recent

    def add(self, report: NodeTraffic, now: float) -> None:
        """Take a report that arrived at `now`, on the manager's monotonic clock."""
        self.lacks_sides = report.lacks_sides
        if report.is_unreadable:  # the next complete report has these requests too
            return
        name, last = self._watched.service, self._last
        sides = report.sides.get(name, {}).get(self._watched.canary, Sides())
        if last is not None and last.counting_since == report.counting_since:
            self.requests += self._new_requests(last, report)
        else:
            self._rates_from, self._has_rates = report, False
        if _count(sides + self._lost_sides) < _count(self.sides):
            self._lost_sides = self.sides - sides
        self.sides = sides + self._lost_sides
        self.connections = report.connections.get(name, 0)
        self._last, self._received_at = report, now
        if self._rates_from and report.at - self._rates_from.at >= _MIN_INTERVAL:
            self._measure_rates(self._rates_from, report)

    def _measure_rates(self, before: NodeTraffic, report: NodeTraffic) -> None:
        name, seconds = self._watched.service, report.at - before.at
        self.requests_per_second = self._new_requests(before, report) / seconds
        earlier = before.tasks.get(name, {})
        self.tasks = {
            task: TaskLoad(
                cores=max(0.0, now.cpu_seconds - earlier[task].cpu_seconds) / seconds,
                age=now.age,
            )
            for task, now in report.tasks.get(name, {}).items()
            if task in earlier
        }
        self._rates_from, self._has_rates = report, True

    def _new_requests(self, before: NodeTraffic, report: NodeTraffic) -> int:
        earlier, total = (r.requests.get(self._watched.service, 0) for r in (before, report))
        return total - earlier if total >= earlier else total


def _count(sides: Sides) -> int:
    return (sides.old + sides.new + sides.again).total.requests
