"""The load of a host and its containers between two readings, for `shoal top`. Pure."""

from agent.metrics.readings import ContainerReading, Reading
from shoal.model.api.usage import Capacity, ContainerLoad, HostLoad

SAMPLE_SECONDS = 1.0


def load_between(before: Reading, now: Reading) -> HostLoad:
    host = now.host
    seconds = max(now.at - before.at, SAMPLE_SECONDS)  # the clock may have been set back
    busy = max(0, host.cpu_seconds - before.host.cpu_seconds)
    containers = (
        ContainerLoad(
            app=container.stack,
            name=container.service or container.name,
            cores=_cores(before.containers.get(key), container, seconds),
            memory=container.memory,
        )
        for key, container in now.containers.items()
    )
    return HostLoad(
        cores=round(min(busy / seconds, host.cpus), 3),
        total_cores=host.cpus,
        memory=Capacity(used=host.memory - host.memory_available, total=host.memory),
        disk=Capacity(used=host.disk_used, total=host.disk_used + host.disk_available),
        containers=tuple(containers),
    )


def _cores(before: ContainerReading | None, now: ContainerReading, seconds: float) -> float:
    """Use the container's own times, because reading many containers takes a while."""
    if before is None or before.started_at != now.started_at:
        age = now.stats.read_at.timestamp() - now.started_at
        return now.stats.cpu_total / 1e9 / max(age, seconds)
    between = (now.stats.read_at - before.stats.read_at).total_seconds()
    used = max(0, now.stats.cpu_total - before.stats.cpu_total) / 1e9
    return used / (between if between > 0 else seconds)
