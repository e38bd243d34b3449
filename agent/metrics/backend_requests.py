"""Counts the requests that reach services, and those of each side of a canary."""

import re
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from agent.metrics.ingress_requests import parse_requests
from agent.metrics.readings import increase
from shoal.model.traffic import BUCKETS, Side, Sides, Totals, bucket_of

KEPT_SECONDS = 600.0
"""How long totals outlive Traefik's counters, which go when their backend is removed."""

_LABELS = r'\{code="(\d+)",method="([^"]*)",protocol="(\w+)",'
_SERVICE = r'\.([\w-]+)@file"'
_OF_BACKENDS = re.compile(
    rf'traefik_service_requests_total{_LABELS}service="(.*){_SERVICE}\}} (\S+)'
)
_DURATIONS = re.compile(
    rf"traefik_service_request_duration_seconds_bucket{_LABELS}"
    rf'service="((?:old|new|again)!.*){_SERVICE},le="([^"]+)"\}} (\S+)'
)
_SIDE = re.compile(r"(old|new|again)!([\w-]+)!")


class Series(NamedTuple):
    """One of Traefik's counters. `bucket` is None for a count of requests."""

    service: str
    backend: str
    code: int
    method: str
    protocol: str
    bucket: int | None = None


def parse_series(text: str, *, has_backends: bool) -> dict[Series, int] | None:
    """Return the counters in Traefik's metrics, with buckets that are not cumulative.

    Without counters for backends, those of routers stand in. They include the requests that a
    middleware has rejected. None if the text has no metrics of Traefik at all.
    """
    if "traefik_config_" not in text:
        return None
    if not has_backends:
        return {
            Series(service, name, int(code), "", ""): count
            for (service, code, name), count in parse_requests(text).items()
            if 'router="redirect-' not in name
        }
    found = {
        Series(service, backend, int(code), method, protocol): int(float(count))
        for code, method, protocol, backend, service, count in _OF_BACKENDS.findall(text)
    }
    below: dict[Series, int] = {}
    for code, method, protocol, backend, service, bound, count in _DURATIONS.findall(text):
        series = Series(service, backend, int(code), method, protocol)
        # A little less than the bound, which has been through decimal text twice.
        key = series._replace(bucket=bucket_of(float(bound) * 0.999))
        found[key] = found.get(key, 0) + int(float(count)) - below.get(series, 0)
        below[series] = int(float(count))
    return found


class BackendRequests:
    """Totals that survive a reload, a replacement and a failed reading of Traefik.

    They begin with the values that Traefik has at the first reading.
    """

    def __init__(self) -> None:
        self._last: dict[str, Mapping[Series, int]] = {}
        self._requests = Counter[str]()
        self._sides: dict[tuple[str, str], Counter[tuple[str, Series]]] = {}
        self._seen: dict[tuple[str, str], float] = {}

    def add(self, readings: Mapping[str, Mapping[Series, int] | None], now: float) -> None:
        """Add the counters of each running Traefik; None for one that could not be read."""
        last = {proxy: self._last.get(proxy, {}) for proxy in readings}
        for proxy, counters in readings.items():
            for series, count in (counters or {}).items():
                self._count(series, int(increase(last[proxy].get(series, 0), count)), now)
            last[proxy] = last[proxy] if counters is None else counters
        self._last = last
        for service, canary in [k for k, at in self._seen.items() if now - at > KEPT_SECONDS]:
            del self._seen[service, canary]
            self._sides.pop((service, canary), None)
            if not canary:
                del self._requests[service]

    def _count(self, series: Series, count: int, now: float) -> None:
        if series.bucket is None and not series.backend.startswith("again!"):
            self._requests[series.service] += count
            self._seen[series.service, ""] = now
        if side := _SIDE.match(series.backend):
            key = series.service, side[2]
            self._sides.setdefault(key, Counter())[side[1], series] += count
            self._seen[key] = now

    def requests(self, service: str) -> int:
        return self._requests[service]

    def sides(self, service: str, canary: str) -> Sides:
        counts = self._sides.get((service, canary), Counter())

        def side(name: str) -> Side:
            own = [(series, n) for (of, series), n in counts.items() if of == name]
            return Side(
                reads=_totals({s: n for s, n in own if s.method in ("GET", "HEAD")}),
                writes=_totals({s: n for s, n in own if s.method not in ("GET", "HEAD")}),
            )

        return Sides(old=side("old"), new=side("new"), again=side("again"))


def _totals(counts: Mapping[Series, int]) -> Totals:
    codes, durations = Counter[int](), [0] * (len(BUCKETS) + 1)
    for series, count in counts.items():
        if series.bucket is None:
            codes[series.code] += count
        elif series.protocol not in ("websocket", "sse") and 200 <= series.code < 499:
            durations[series.bucket] += count
    return Totals(
        requests=codes.total(),
        failed=sum(count for code, count in codes.items() if code >= 500),
        not_found=codes[404],
        abandoned=codes[499],
        durations=tuple(durations) if any(durations) else (),
    )
