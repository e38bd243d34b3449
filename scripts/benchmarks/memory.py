"""Measure the memory of a manager host and of a worker host, in MB.

`idle_mb`, `busy_mb` and `worker_mb` are proportional set sizes of the daemons and of conmon.
They fall when other programs map the same libraries. The `private` figures do not: they count
only anonymous memory, which no other host shares. `--commit` also measures an earlier Shoal,
afterwards, so that the versions share nothing.

The ingress is off.
"""

import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from scripts.benchmarks.services import start_service
from scripts.benchmarks.tools.comparison import compile_checkout
from scripts.benchmarks.tools.host import Host, sandbox
from tests.upgrade.versions import earlier

SETTLE = 10.0  # seconds until startup memory is freed


def memory(replicas: int, commits: Sequence[str]) -> dict[str, Any]:
    """Measure a single manager, idle and with containers, and then an idle worker."""
    compile_checkout()
    found = {"containers": replicas, **_version(replicas, sys.executable)}
    totals = [name for name in found if name.endswith("_mb")]
    for commit in commits:
        with earlier(commit) as version:
            found[commit] = before = _version(replicas, str(version.python))
        found[f"ratio_to_{commit}"] = {
            name.removesuffix("_mb"): round(found[name] / before[name], 3) for name in totals
        }
    return found


def _version(replicas: int, python: str) -> dict[str, Any]:
    with sandbox(1, 0, python) as (host,):
        idle = _settled("idle", host)
        start_service(host, replicas)
        busy = _settled("busy", host)
    with sandbox(1, 1, python) as (_, worker):
        return {**idle, **busy, **_settled("worker", worker)}


def _settled(name: str, host: Host) -> dict[str, Any]:
    """Return the totals and the share of each program, under keys that begin with `name`."""
    time.sleep(SETTLE)
    programs = {program: pids for program, pids in host.programs().items() if pids}
    found: dict[str, Any] = {}
    for key, field in ((name, "Pss"), (f"{name}_private", "Pss_Anon")):
        found[key] = {program: _megabytes(pids, field) for program, pids in programs.items()}
        found[f"{key}_mb"] = round(sum(found[key].values()), 1)
    return found


def resident_mb(pid: int) -> float:
    """Return the proportional set size of a process in MB."""
    return _megabytes([pid], "Pss")


def _megabytes(pids: Iterable[int], field: str) -> float:
    kilobytes = sum(
        int(line.split()[1])
        for pid in pids
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        if line.startswith(f"{field}:")
    )
    return round(kilobytes / 1024, 1)
