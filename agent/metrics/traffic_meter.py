"""Measures this node's part of the load on the services that managers ask about."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import structlog

from agent.engine.container import Container
from agent.engine.queries.stats_and_top import interface_counters
from agent.ingress.traefik_config import counts_sides
from agent.ingress.traefik_container import is_traefik
from agent.metrics.backend_requests import BackendRequests, Series, parse_series
from agent.metrics.ingress_requests import try_read_metrics
from agent.network.connections.tcp_activity import connections_of
from agent.runtime.runtime import Stats
from shoal.common.clock import Clock, monotonic
from shoal.model.errors import Conflict, NotFound
from shoal.model.ids import TaskID
from shoal.model.traffic import REPORT_SECONDS, NodeTraffic, Sides, TaskCounters, Watched

_log = structlog.get_logger(__name__)

_ROUTER_COUNTERS = "--metrics.prometheus.addrouterslabels=true"
_FRESH_SECONDS = REPORT_SECONDS / 4
_READ_SECONDS = 15.0
"""An overloaded Traefik answers slowly, and that is when its numbers are needed."""
_QUIET_REPORTS = 60
"""A Traefik without network traffic is read only this rarely: 100 services take it 40 ms."""
_LASTING_SECONDS = REPORT_SECONDS / 2
"""A health check's connection, which Traefik closes after 250 ms, does not last that long."""


class TrafficMeter:
    """Reads the counters on request. The totals are shared by all managers' streams."""

    def __init__(
        self,
        containers: Callable[[], Iterable[Container]],
        stats: Callable[[str], Awaitable[Stats]],
        clock: Clock,
        execs: Callable[[Container], int] = lambda _: 0,
    ) -> None:
        self._execs = execs
        self._containers = containers
        self._stats = stats
        self._clock = clock
        self._counting_since = clock.now().timestamp()
        self._requests = BackendRequests()
        self._read_at: float | None = None
        self._is_unreadable = False
        self._packets: object = None
        self._quiet_reports = 0
        self._reading = asyncio.Lock()  # out-of-order readings would count twice
        self._opened: dict[str, dict[object, float]] = {}  # when first seen, by container

    async def report(self, watched: Sequence[Watched]) -> NodeTraffic:
        running = [container for container in self._containers() if container.state.running]
        proxies = list(filter(is_traefik, running))
        has_requests = any(w.requests for w in watched)
        at = await self._read_proxies(proxies) if has_requests else monotonic()
        requests = self._requests
        sides: dict[str, dict[str, Sides]] = {}
        for w in watched:
            if w.canary:
                sides.setdefault(w.service, {})[w.canary] = requests.sides(w.service, w.canary)
        self._opened = {c.id: self._opened[c.id] for c in running if c.id in self._opened}
        return NodeTraffic(
            counting_since=self._counting_since,
            at=at,
            is_unreadable=self._is_unreadable,
            lacks_sides=not all(counts_sides(proxy.record.command) for proxy in proxies),
            requests={w.service: n for w in watched if (n := requests.requests(w.service))},
            sides=sides,
            tasks=await self._cpu(_tasks_of(running, {w.service for w in watched if w.cpu})),
            connections=await self._connections(
                _tasks_of(running, {w.service for w in watched if w.connections})
            ),
        )

    async def _read_proxies(self, proxies: Sequence[Container]) -> float:
        """Add Traefik's counters to the totals; return the time of the reading."""
        async with self._reading:
            now = monotonic()
            if self._read_at is None or now - self._read_at >= _FRESH_SECONDS:
                packets = [interface_counters(proxy.state.pid) for proxy in proxies]
                is_quiet = packets == self._packets and not self._is_unreadable
                self._quiet_reports = self._quiet_reports + 1 if is_quiet else 0
                # Traefik counts a request just after its last packet, hence one more reading.
                if self._quiet_reports % _QUIET_REPORTS == 1 or not is_quiet:
                    readings = {f"{p.id}/{p.state.pid}": await _read_proxy(p) for p in proxies}
                    self._requests.add(readings, now)
                    self._is_unreadable = None in readings.values()
                self._read_at, self._packets = monotonic(), packets
            return self._read_at

    async def _cpu(self, tasks: Sequence[Container]) -> dict[str, dict[TaskID, TaskCounters]]:
        found: dict[str, dict[TaskID, TaskCounters]] = {}
        for container in tasks:
            try:
                stats = await self._stats(container.id)
            except Conflict, NotFound:  # it has exited meanwhile
                continue
            record = container.record
            age = self._clock.now() - (record.state.started_at or record.created_at)
            found.setdefault(container.service_name, {})[TaskID(record.owner)] = TaskCounters(
                cpu_seconds=stats.cpu_total / 1e9, age=age.total_seconds()
            )
        return found

    async def _connections(self, tasks: Sequence[Container]) -> dict[str, int]:
        # A container in the host's or another container's namespace has none of its own.
        tasks = [task for task in tasks if task.record.network not in ("host", "container")]
        if not tasks:
            return {}
        pids = [task.state.pid for task in tasks]
        inbound = await asyncio.to_thread(lambda: list(map(_inbound, pids)))
        now, found = monotonic(), Counter[str]()
        for task, keys in zip(tasks, inbound, strict=True):
            known = self._opened.get(task.id, {})
            self._opened[task.id] = opened = {key: known.get(key, now) for key in keys}
            found[task.service_name] += self._execs(task) + task.tunnels
            found[task.service_name] += sum(
                now - since >= _LASTING_SECONDS for since in opened.values()
            )
        return dict(+found)


def _tasks_of(running: Iterable[Container], services: set[str]) -> list[Container]:
    return [c for c in running if c.record.owner and c.service_name in services]


async def _read_proxy(proxy: Container) -> Mapping[Series, int] | None:
    """Return a Traefik's counters; None if it has none, which must not pass for no requests."""
    has_backends = counts_sides(proxy.record.command)
    if not has_backends and _ROUTER_COUNTERS not in map(str.lower, proxy.record.command):
        return None
    if (text := await try_read_metrics(proxy.state.pid, _READ_SECONDS)) is None:
        return None
    return await asyncio.to_thread(parse_series, text, has_backends=has_backends)


def _inbound(pid: int) -> list[object]:
    """Return the keys of the clients' connections into a process's network namespace."""
    try:
        return [found.key for found in connections_of(pid) if found.is_from_client]
    except OSError as error:  # the process has exited
        _log.debug("failed to read a task's connections", pid=pid, reason=str(error))
        return []
