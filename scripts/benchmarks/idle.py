"""Measure the processor time that a cluster uses while nothing changes.

In percent of one core per host, first for a single manager with containers, then for three
managers and two workers with the same number. Each daemon and the containers' monitors (conmon)
are listed by name, with how often their threads wake up in a second. `--commit` runs an earlier
Shoal at the same time, so that a busy machine affects both alike. `--swarm` does so with Swarm,
for the single manager: dockerd, containerd and the shims. All keep their default heartbeats.
The containers have no health checks, and the ingress is off.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.services import start_service
from scripts.benchmarks.tools.comparison import SHOAL, Others, compared_clusters
from scripts.benchmarks.tools.host import Host
from scripts.benchmarks.tools.processor_time import processor_seconds

SETTLE = 12.0  # seconds until startup work is done
PARTS = {"single": (1, 0), "cluster": (3, 2)}
"""The numbers of managers and workers."""


class _Usage(NamedTuple):
    """What a program has used so far: processor time, and wake-ups by thread."""

    seconds: float
    wakeups: Mapping[str, int]


def idle(replicas: int, seconds: float, parts: Sequence[str], others: Others) -> dict[str, Any]:
    """Return the usage over this many seconds, in percent of one core."""
    found: dict[str, Any] = {"containers": replicas, "seconds": seconds, **others.versions()}
    for part in parts:
        compared = others if part == "single" else Others(others.commits)
        with compared_clusters(compared, *PARTS[part]) as clusters:
            versions = idle_rates(clusters, replicas, seconds)
        found[part] = today = versions.pop(SHOAL)
        for name, other in versions.items():
            today[name] = other
            today[f"ratio_to_{name}"] = round(today["percent"] / other["percent"], 2)
    return found


def idle_rates(
    clusters: Mapping[str, Sequence[Host]], replicas: int, seconds: float
) -> dict[str, dict[str, Any]]:
    """Start a service in each cluster, and then measure all clusters at once."""
    for first, *_ in clusters.values():
        start_service(first, replicas)
    time.sleep(SETTLE)
    everyone = [host for hosts in clusters.values() for host in hosts]
    # Listing processes can wake a daemon, so it is done before the measurement.
    programs = {host: host.programs() for host in everyone}
    before, began = {host: _usage(programs[host]) for host in everyone}, time.monotonic()
    time.sleep(seconds)
    after, took = {host: _usage(programs[host]) for host in everyone}, time.monotonic() - began
    return {
        version: _rates([(before[host], after[host]) for host in hosts], took)
        for version, hosts in clusters.items()
    }


def _rates(
    hosts: Sequence[tuple[dict[str, _Usage], dict[str, _Usage]]], took: float
) -> dict[str, Any]:
    percent = [
        {name: round(100 * (end[name].seconds - start[name].seconds) / took, 2) for name in end}
        for start, end in hosts
    ]
    wakeups = [
        {name: round(_wakeups_between(start[name], end[name]) / took, 1) for name in end}
        for start, end in hosts
    ]
    return {
        "percent": round(max(sum(host.values()) for host in percent), 2),
        "hosts": percent,
        "wakeups_a_second": wakeups,
    }


def _wakeups_between(start: _Usage, end: _Usage) -> int:
    return sum(count - start.wakeups.get(thread, 0) for thread, count in end.wakeups.items())


def _usage(programs: Mapping[str, Sequence[int]]) -> dict[str, _Usage]:
    return {
        name: _Usage(sum(processor_seconds(pid, children=True) for pid in pids), _wakeups(pids))
        for name, pids in programs.items()
    }


def _wakeups(pids: Sequence[int]) -> dict[str, int]:
    found = {}
    for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            status = (thread / "status").read_text()
            found[thread.name] = int(
                status.partition("\nvoluntary_ctxt_switches:")[2].split()[0]
            )
    return found
