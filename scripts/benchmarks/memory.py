"""Measure the memory of a host's daemons and of conmon: proportional set sizes in MB."""

import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.host import Host, conmon_pids, one_host, wait_until

SETTLE = 10.0  # seconds until startup memory is freed


def memory(replicas: int) -> dict[str, Any]:
    """Measure a single manager host, idle and with containers."""
    with one_host() as host:
        time.sleep(SETTLE)
        idle = _daemons(host)
        host.create("bench", replicas, "demo/sleep:1")
        wait_until(lambda: host.running("bench") == replicas, "all running")
        time.sleep(SETTLE)
        daemons = _daemons(host)
        held = round(sum(resident_mb(pid) for pid in conmon_pids(host)), 1)
    return {
        "idle_mb": round(sum(idle.values()), 1),
        "busy_mb": round(sum(daemons.values()) + held, 1),
        "containers": replicas,
        "idle": idle,
        "busy": {**daemons, "conmon": held},
    }


def _daemons(host: Host) -> dict[str, float]:
    return {name: resident_mb(pid) for name, pid in host.pids().items() if pid}


def resident_mb(pid: int) -> float:
    """Return the proportional set size of a process in MB."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Pss:"):
            return round(int(line.split()[1]) / 1024, 1)
    return 0.0
