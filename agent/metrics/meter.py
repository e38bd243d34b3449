"""Reads the counters of this host, of its containers and of its ingress."""

import asyncio
import os
import shutil
from collections import Counter
from collections.abc import Collection, Mapping
from pathlib import Path

from agent.config import AgentConfig
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.queries.stats_and_top import interface_counters
from agent.metrics.ingress_requests import IngressRequests, parse_durations, read_all_metrics
from agent.metrics.readings import ContainerReading, HostReading, Reading
from shoal.common.clock import Clock
from shoal.model.errors import Conflict, NotFound
from shoal.model.stack_labels import APP_LABEL

_FRESH_SECONDS = 1.0


class Meter:
    """Reads the counters on demand, at most once a second."""

    def __init__(self, engine: Engine, config: AgentConfig, clock: Clock) -> None:
        self._engine = engine
        self._config = config
        self._clock = clock
        self._ingress = IngressRequests()
        self._durations = IngressRequests(parse_durations)
        self._last: Reading | None = None
        self._reading = asyncio.Lock()  # concurrent callers share one reading

    async def read(self) -> Reading:
        async with self._reading:
            now = self._clock.now().timestamp()
            if self._last is None or abs(now - self._last.at) >= _FRESH_SECONDS:
                self._last = await self._read(now)
            return self._last

    async def _read(self, now: float) -> Reading:
        containers = list(self._engine.registry)
        running = [container for container in containers if container.state.running]
        services = {
            container.service_name for container in containers if container.service_name
        }
        # Containers that share a network namespace have no traffic of their own.
        pids = [
            container.state.pid
            for container in running
            if container.record.network not in ("host", "container")
        ]
        traffic = await asyncio.to_thread(
            lambda: {pid: _traffic(interface_counters(pid).values()) for pid in pids}
        )
        metrics = await read_all_metrics(running)
        return Reading(
            at=now,
            host=await asyncio.to_thread(_read_host, self._config),
            containers={
                container.id: reading
                for container in running
                if (reading := await self._read_container(container, traffic)) is not None
            },
            states=Counter[str](container.state.status for container in containers),
            restarts=self._engine.restarts.read(services),
            requests=await self._ingress.read(metrics),
            durations=await self._durations.read(metrics),
            archived_logs=self._engine.log_archive.size,
        )

    async def _read_container(
        self, container: Container, traffic: Mapping[int, tuple[int, int]]
    ) -> ContainerReading | None:
        """Read a container's counters; None if it has exited meanwhile."""
        record, health = container.record, container.health
        try:
            stats = await self._engine.runtime.stats(container.id)
        except Conflict, NotFound:
            return None
        received, sent = traffic.get(record.state.pid, (0, 0))
        return ContainerReading(
            name=record.name,
            service=container.service_name,
            stack=record.config.labels.get(APP_LABEL, ""),
            started_at=(record.state.started_at or record.created_at).timestamp(),
            restarts=record.restart_count,
            healthy=None if health is None else health.status == "healthy",
            stats=stats,
            received=received,
            sent=sent,
        )


def cpu_seconds() -> float:
    """Return the busy time of all cores since boot."""
    ticks = map(int, Path("/proc/stat").read_text().split(maxsplit=8)[1:8])
    user, nice, system, _idle, _waiting, interrupts, soft_interrupts = ticks
    busy = user + nice + system + interrupts + soft_interrupts
    return busy / os.sysconf("SC_CLK_TCK")


def _read_host(config: AgentConfig) -> HostReading:
    rows = map(str.split, Path("/proc/meminfo").read_text().splitlines())
    memory = {row[0]: int(row[1]) * 1024 for row in rows}
    disk = shutil.disk_usage(config.state)
    interfaces = interface_counters(os.getpid())
    # Bridges, bonds and tunnels would count the same bytes again.
    foreign = [name for name in interfaces if not name.startswith(config.link_prefix)]
    physical = [name for name in interfaces if Path("/sys/class/net", name, "device").exists()]
    received, sent = _traffic([interfaces[name] for name in physical or foreign])
    return HostReading(
        cpus=os.cpu_count() or 1,
        cpu_seconds=cpu_seconds(),
        memory=memory["MemTotal:"],
        memory_available=memory["MemAvailable:"],
        disk=disk.total,
        disk_used=disk.used,
        disk_available=disk.free,
        received=received,
        sent=sent,
    )


def _traffic(interfaces: Collection[Mapping[str, int]]) -> tuple[int, int]:
    return sum(nic["rx_bytes"] for nic in interfaces), sum(
        nic["tx_bytes"] for nic in interfaces
    )
