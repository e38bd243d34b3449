"""Measure the processor time that a cluster uses while nothing changes.

In percent of one core per host, first for a single manager with containers, then for three
managers and two workers with the same number. Each daemon and the containers' monitors (conmon)
are listed by name, with how often their threads wake up in a second. `--commit` runs an earlier
Shoal at the same time, so that a busy machine affects both alike.
"""

import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.host import Host, conmon_pids, sandbox
from scripts.benchmarks.processor_time import processor_seconds
from scripts.benchmarks.services import start_service
from tests.upgrade.versions import earlier

SETTLE = 12.0  # seconds until startup work is done


class _Usage(NamedTuple):
    """What a program has used so far: processor time, and wake-ups by thread."""

    seconds: float
    wakeups: Mapping[str, int]


def idle(replicas: int, seconds: float, commits: Sequence[str]) -> dict[str, Any]:
    """Return the usage over this many seconds, in percent of one core."""
    found: dict[str, Any] = {"containers": replicas, "seconds": seconds}
    with ExitStack() as stack:
        pythons = {"shoal": sys.executable}
        for commit in commits:
            pythons[commit] = str(stack.enter_context(earlier(commit)).python)
        for name, size in (("single", (1, 0)), ("cluster", (3, 2))):
            versions = _idle(pythons, size, replicas, seconds)
            found[name] = today = versions["shoal"]
            for commit in commits:
                today[commit] = before = versions[commit]
                today[f"ratio_to_{commit}"] = round(today["percent"] / before["percent"], 2)
    return found


def _idle(
    pythons: Mapping[str, str], size: tuple[int, int], replicas: int, seconds: float
) -> dict[str, dict[str, Any]]:
    with ExitStack() as stack:
        clusters = {
            version: stack.enter_context(sandbox(*size, python))
            for version, python in pythons.items()
        }
        for first, *_ in clusters.values():
            start_service(first, replicas)
        time.sleep(SETTLE)
        everyone = [host for hosts in clusters.values() for host in hosts]
        before, began = {host: _usage(host) for host in everyone}, time.monotonic()
        time.sleep(seconds)
        after, took = {host: _usage(host) for host in everyone}, time.monotonic() - began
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


def _usage(host: Host) -> dict[str, _Usage]:
    programs = {name: [pid] for name, pid in host.pids().items() if pid}
    programs["conmon"] = conmon_pids(host)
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
