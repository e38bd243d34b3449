"""Measure the processor time that a cluster uses while nothing changes.

In percent of one core per host, first for a single manager with containers, then for three
managers and two workers with the same number. Each daemon and the containers' monitors (conmon)
are listed by name.
"""

import time
from typing import Any

from scripts.benchmarks.host import Host, conmon_pids, processor_seconds, sandbox, wait_until

SETTLE = 12.0  # seconds until startup work is done


def idle(replicas: int, seconds: float) -> dict[str, Any]:
    """Return the usage over this many seconds, in percent of one core."""
    return {
        "containers": replicas,
        "seconds": seconds,
        "single": _idle(1, 0, replicas, seconds),
        "cluster": _idle(3, 2, replicas, seconds),
    }


def _idle(managers: int, workers: int, replicas: int, seconds: float) -> dict[str, Any]:
    with sandbox(managers, workers) as hosts:
        first = hosts[0]
        first.create("bench", replicas, "demo/sleep:1")
        wait_until(lambda: first.running("bench") == replicas, "all running")
        time.sleep(SETTLE)
        before, began = [_processor_seconds(host) for host in hosts], time.monotonic()
        time.sleep(seconds)
        after, took = [_processor_seconds(host) for host in hosts], time.monotonic() - began
    percent = [
        {name: round(100 * (end[name] - start[name]) / took, 2) for name in end}
        for start, end in zip(before, after, strict=True)
    ]
    return {
        "percent": round(max(sum(host.values()) for host in percent), 2),
        "hosts": percent,
    }


def _processor_seconds(host: Host) -> dict[str, float]:
    """Return the processor time so far, in seconds, including ended children."""
    daemons = {name: pid for name, pid in host.pids().items() if pid}
    found = {name: processor_seconds(pid, children=True) for name, pid in daemons.items()}
    return {
        **found,
        "conmon": sum(processor_seconds(pid, children=True) for pid in conmon_pids(host)),
    }
