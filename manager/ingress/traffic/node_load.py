"""Turns one node's reports about one service into totals and rates. Pure."""

from shoal.model.ids import TaskID
from shoal.model.traffic import REPORT_SECONDS, NodeTraffic, Sides, TaskLoad, Watched

SILENT_SECONDS = 3 * REPORT_SECONDS
RATE_SECONDS = 30.0
"""How long a silent node's last rates count. An overloaded node reports late."""
_MIN_INTERVAL = REPORT_SECONDS / 2


class NodeLoad:
    """A node's part of a service's `Traffic`. Totals never decrease."""

    def __init__(self, watched: Watched) -> None:
        self._watched = watched
        self._last: NodeTraffic | None = None
        self._rates_from: NodeTraffic | None = None
        self._has_rates = False
        self._received_at = 0.0
        self._rate = self._rate_at = 0.0
        self._cpu_from: NodeTraffic | None = None
        self._tasks: dict[TaskID, TaskLoad] = {}
        self._tasks_at = 0.0
        self._lost_sides = Sides()  # what a restarted agent no longer reports
        self.requests = 0
        self.sides = Sides()
        self.connections = 0
        self.lacks_sides = False

    def is_current(self, now: float) -> bool:
        """Whether the numbers are recent and complete; rates need two reports."""
        is_complete = self._has_rates or bool(self._watched.canary)
        is_recent = self._last is not None and now - self._received_at < SILENT_SECONDS
        return is_complete and is_recent

    def requests_per_second(self, now: float) -> float:
        return self._rate if now - self._rate_at < RATE_SECONDS else 0.0

    def tasks(self, now: float) -> dict[TaskID, TaskLoad]:
        return self._tasks if now - self._tasks_at < RATE_SECONDS else {}

    def add(self, report: NodeTraffic, now: float) -> None:
        """Take a report that arrived at `now`, on the manager's monotonic clock."""
        self.lacks_sides = report.lacks_sides
        self._add_cpu(report, now)
        if report.is_unreadable and self._watched.requests:
            return  # the next complete report has these requests too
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
        if (before := self._rates_from) and (seconds := report.at - before.at) >= _MIN_INTERVAL:
            self._rate, self._rate_at = self._new_requests(before, report) / seconds, now
            self._rates_from, self._has_rates = report, True

    def _add_cpu(self, report: NodeTraffic, now: float) -> None:
        before = self._cpu_from
        if before is None or before.counting_since != report.counting_since:
            self._cpu_from = report
        elif (seconds := report.at - before.at) >= _MIN_INTERVAL:
            earlier = before.tasks.get(self._watched.service, {})
            self._tasks = {
                task: TaskLoad(
                    cores=max(0.0, used.cpu_seconds - earlier[task].cpu_seconds) / seconds,
                    age=used.age,
                )
                for task, used in report.tasks.get(self._watched.service, {}).items()
                if task in earlier
            }
            self._cpu_from, self._tasks_at = report, now

    def _new_requests(self, before: NodeTraffic, report: NodeTraffic) -> int:
        earlier, total = (r.requests.get(self._watched.service, 0) for r in (before, report))
        return total - earlier if total >= earlier else total


def _count(sides: Sides) -> int:
    return (sides.old + sides.new + sides.again).total.requests
