"""Measure the start of many replicas on one host, with runc and with crun.

Each round is compared with the same runtime alone, which starts the same containers right
afterwards (`ratio`). The result is the median of the rounds. Figures that end in `_ms` are
processor time for each container. The runtime alone starts four containers at a time, with
empty network namespaces.
"""

import json
import shutil
import statistics
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

from agent.runtime.oci import cgroups
from scripts.benchmarks.services import (
    IMAGE,
    SETTLE_SECONDS,
    check_runtime,
    oci_configuration,
    remove_service,
    runtime_label,
)
from scripts.benchmarks.tools.bare_runc import bare_start, copy_root
from scripts.benchmarks.tools.comparison import (
    SHOAL,
    Figures,
    Others,
    Rounds,
    by_runtime,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.docker_engine import SwarmHost
from scripts.benchmarks.tools.host import Host, wait_until
from scripts.benchmarks.tools.processor_time import machine_seconds
from shoal.common.clock import SystemClock


def start(
    replicas: int, rounds: int, runtimes: Sequence[str], others: Others
) -> dict[str, Any]:
    """Measure from `service create` until the manager lists all tasks as running."""
    found: dict[str, Any] = {"replicas": replicas, **others.versions()}
    with compared_hosts(others, runtimes) as hosts:

        def measure(host: Host, runtime: str) -> Figures:
            return start_round(host, runtime, replicas, has_floor=host is hosts[SHOAL])

        for runtime, results in by_runtime(hosts, runtimes, rounds, measure).items():
            found[runtime] = _floor_ratios(results) | summary(results, "seconds")
    return found


def start_round(host: Host, runtime: str, replicas: int, *, has_floor: bool = False) -> Figures:
    """Start a service, and remove it again."""
    time.sleep(SETTLE_SECONDS)
    before = _processor_seconds(host)
    found = {"seconds": _start(host, replicas, runtime)}
    used = {name: total - before[name] for name, total in _processor_seconds(host).items()}
    used["kernel_and_other"] = 2 * used["machine"] - sum(used.values())
    used["daemons"] = sum(used[name] for name in host.programs())
    check_runtime(host, runtime, replicas)
    if has_floor:
        found["floor_seconds"], used["floor"] = _floor(host, runtime, replicas)
    remove_service(host)
    return found | {f"{name}_ms": total * 1000 / replicas for name, total in used.items()}


def _floor(host: Host, runtime: str, replicas: int) -> tuple[float, float]:
    config, pid = oci_configuration(host)
    root = copy_root(pid)
    try:
        time.sleep(SETTLE_SECONDS)
        return bare_start(runtime, config, root, replicas)
    finally:
        shutil.rmtree(root)


def _start(host: Host, replicas: int, runtime: str) -> float:
    """Return the seconds to start a service; polls only after the last container's event."""
    filters = quote(json.dumps({"type": ["container"], "event": ["start", "die"]}))
    with host.open(f"/events?filters={filters}") as events:
        began = time.monotonic()
        host.create("bench", replicas, IMAGE, Labels=runtime_label(runtime))
        for _ in range(replicas):
            if (event := json.loads(events.readline()))["Action"] != "start":
                raise SystemExit(f"a container has exited: {event}")
    wait_until(lambda: host.running("bench") == replicas, f"{replicas} running tasks")
    return time.monotonic() - began


def _processor_seconds(host: Host) -> Figures:
    """Return the processor time so far.

    `runtime` includes the containers. Swarm's runtime is part of `kernel_and_other`.
    """
    found = {"benchmark": time.process_time(), "machine": machine_seconds()}
    found |= host.processor_seconds()
    if not isinstance(host, SwarmHost):
        stats = cgroups.read_stats(cgroups.detect(), _instance_cgroup(host), SystemClock())
        found["runtime"] = stats.cpu_total / 1e9 - found["conmon"]
    return found


def _instance_cgroup(host: Host) -> str:
    supervisor = int((host.run.parent / "host.pid").read_text())
    words = Path(f"/proc/{supervisor}/cmdline").read_text().split("\0")
    return f"/shoal/{words[words.index('--instance') + 1]}"


def _floor_ratios(rounds: Rounds) -> dict[str, Any]:
    ratios = [result[SHOAL]["seconds"] / result[SHOAL]["floor_seconds"] for result in rounds]
    return {
        "ratio": round(statistics.median(ratios), 2),
        "ratios": [round(ratio, 2) for ratio in ratios],
    }
