"""Finds the ingress routes on this node that mostly return server errors. Pure.

Traefik reports only totals, so the order of requests between two readings is unknown. One
interval with both errors and successes may be the start or end of a full outage; detecting a
partial outage takes several.
"""

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from msgspec import Struct

from shoal.model.api.host_usage import FailingRoute

MIN_ERRORS = 5
KEPT = timedelta(minutes=10)
"""Errors expire after this time, even if no later request shows a recovery."""
_PARTIAL_WINDOW = timedelta(minutes=2)
_PARTIAL_REQUESTS, _PARTIAL_INTERVALS = 20, 4

RouteKey = tuple[str, str]
"""A service, and the name of one of its routers."""


class _Interval(Struct, frozen=True):
    """A route's request counts between two readings, with errors by HTTP status."""

    end: datetime
    errors: Counter[int]
    successes: int


class RouteErrors:
    """Tracks recent request counts per route, to detect failing routes."""

    def __init__(self) -> None:
        self._intervals: dict[RouteKey, deque[_Interval]] = {}
        self.failing: Mapping[RouteKey, FailingRoute] = {}

    def add(self, now: datetime, requests: Mapping[RouteKey, Counter[int]]) -> None:
        """Record the requests since the last call, by route and status."""
        for key, statuses in requests.items():
            errors = Counter({code: count for code, count in statuses.items() if code >= 500})
            if statuses.total() and (errors.total() or key in self._intervals):
                interval = _Interval(now, +errors, statuses.total() - errors.total())
                self._intervals.setdefault(key, deque()).append(interval)
        for key, intervals in list(self._intervals.items()):
            while intervals and (now - intervals[0].end > KEPT or not intervals[0].errors):
                intervals.popleft()
            if not intervals:
                del self._intervals[key]
        self.failing = dict(self._failing(now))

    def _failing(self, now: datetime) -> Iterator[tuple[RouteKey, FailingRoute]]:
        for key, intervals in self._intervals.items():
            newest_first = list(reversed(intervals))
            if not (recent := _outage(newest_first) or _partial_outage(newest_first, now)):
                continue
            errors = sum((interval.errors for interval in recent), Counter[int]())
            known = self.failing.get(key)
            yield (
                key,
                FailingRoute(
                    service=key[0],
                    router=key[1],
                    requests=errors.total() + sum(interval.successes for interval in recent),
                    errors=errors.total(),
                    status=errors.most_common(1)[0][0],
                    since=known.since if known else recent[-1].end,
                    last_error_at=next(interval.end for interval in recent if interval.errors),
                ),
            )


def _outage(newest_first: Sequence[_Interval]) -> list[_Interval]:
    """Return the intervals since the last success, if they have enough errors."""
    found: list[_Interval] = []
    for interval in newest_first:
        if interval.successes:
            if found and interval.errors:  # the outage began in it
                found.append(_Interval(interval.end, interval.errors, 0))
            break
        found.append(interval)
    return found if _error_count(found) >= MIN_ERRORS else []


def _partial_outage(newest_first: Sequence[_Interval], now: datetime) -> list[_Interval]:
    """Return the intervals of a partial outage: mostly errors, some successes."""
    found: list[_Interval] = []
    errors = successes = 0
    for interval in newest_first:
        is_enough = errors + successes >= _PARTIAL_REQUESTS and len(found) >= _PARTIAL_INTERVALS
        if is_enough or now - interval.end > _PARTIAL_WINDOW:
            break
        found.append(interval)
        errors, successes = errors + interval.errors.total(), successes + interval.successes
    with_errors = [index for index, interval in enumerate(found) if interval.errors]
    if errors < MIN_ERRORS or errors <= successes:
        return []
    between = found[with_errors[0] + 1 : with_errors[-1]]
    return found if sum(bool(interval.successes) for interval in between) >= 2 else []


def _error_count(intervals: Sequence[_Interval]) -> int:
    return sum(interval.errors.total() for interval in intervals)
