"""Measures the host's recent CPU usage, the error rates of routes, and OOM kills."""

import asyncio
import os
from collections.abc import Callable, Iterable

from agent.engine.container import Container
from agent.metrics.ingress_requests import Series, read_series, requests_by_route
from agent.metrics.meter import cpu_seconds
from agent.metrics.oom_kills import OomKills
from agent.metrics.route_errors import RouteErrors
from shoal.common.clock import Clock, monotonic
from shoal.model.api.host_usage import FailingRoute, TaskOomKills

_IDLE_SECONDS = 10.0
_FRESH_SECONDS = 1.0


class RecentActivity:
    """Samples CPU usage and route errors periodically, more often while a manager polls.

    Attributes:
        cpu_percent: of all cores, between the last two readings; None before the second.
    """

    def __init__(
        self, containers: Callable[[], Iterable[Container]], kills: OomKills, clock: Clock
    ) -> None:
        self._kills = kills
        self.oom_kills: tuple[TaskOomKills, ...] = ()
        self._containers = containers
        self._clock = clock
        self._routes = RouteErrors()
        self._series: dict[int, Series] = {}
        self._last: tuple[float, float] | None = None  # (time, CPU seconds)
        self._reading = asyncio.Lock()  # out-of-order readings would count twice
        self.cpu_percent: int | None = None

    @property
    def failing_routes(self) -> tuple[FailingRoute, ...]:
        return tuple(self._routes.failing.values())

    async def run(self) -> None:
        """Read until cancelled, so that a manager's first request finds recent values."""
        while True:
            await self.refresh()
            await asyncio.sleep(_IDLE_SECONDS)

    async def refresh(self) -> None:
        async with self._reading:
            now, last = monotonic(), self._last
            if last is not None and now - last[0] < _FRESH_SECONDS:
                return
            busy = cpu_seconds()
            running = [container for container in self._containers() if container.state.running]
            self.oom_kills = self._kills.read(running)
            series = await read_series(running, self._series)
            if last is not None:  # at the agent's start, Traefik's counters may be days old
                share = (busy - last[1]) / (now - last[0]) / (os.cpu_count() or 1)
                self.cpu_percent = min(max(round(100 * share), 0), 100)
                self._routes.add(self._clock.now(), requests_by_route(self._series, series))
            self._series, self._last = series, (now, busy)
