"""Measure the restart of a crashed container with 100,000 written files, and of one without.

Both are web servers of one app, without a restart delay, and take turns. The time counts from
SIGKILL until the manager lists the next task as running. The files are written back to the disk
before the first round, and `kept_files` are those that the last container has. The target is a
`ratio` near 1. Swarm is left out, because it keeps no files.

Only the first crashed container has used the files. Its unmount takes longer, because the
kernel frees the cached inode of each one, so `used_files_seconds` has that restart alone.
"""

import asyncio
import json
import os
import signal
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

from scripts.benchmarks.tools.comparison import (
    Figures,
    Others,
    compared_hosts,
    medians,
    take_turns,
)
from scripts.benchmarks.tools.host import Host, wait_until
from scripts.benchmarks.tools.small_files import write_small_files

_FILES = 100_000
_SETTLE_SECONDS = 3.0
_SERVICE = {
    "image": "demo/web:1",
    "deploy": {"restart_policy": {"condition": "any", "delay": "0s"}},
}


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the times of each version."""
    with compared_hosts(Others(others.commits)) as hosts:
        return {name: _measure(host, rounds) for name, host in hosts.items()}


def _measure(host: Host, rounds: int) -> dict[str, Any]:
    with TemporaryDirectory() as directory:
        project = Path(directory, "compose.yaml")
        project.write_text(json.dumps({"services": {"empty": _SERVICE, "full": _SERVICE}}))
        asyncio.run(host.checked_shoal("deploy", "--name", "crash", "-f", str(project)))
    write_small_files(_files_of(host), _FILES)
    os.sync()
    results = take_turns(["empty", "full"], rounds, lambda service: _crash(host, service))
    empty, full = (medians(results, service)["seconds"] for service in ("empty", "full"))
    return {
        "empty_seconds": empty,
        "full_seconds": full,
        "used_files_seconds": round(results[0]["full"]["seconds"], 3),
        "ratio": round(full / empty, 2),
        "kept_files": sum(len(names) for _, _, names in _files_of(host).walk()),
    }


def _crash(host: Host, service: str) -> Figures:
    time.sleep(_SETTLE_SECONDS)
    (before,) = _running(host, service)
    os.kill(before, signal.SIGKILL)
    seconds = wait_until(
        lambda: bool(_running(host, service) - {before}), f"{service} runs again", pause=0.01
    )
    return {"seconds": seconds}


def _files_of(host: Host) -> Path:
    (pid,) = _running(host, "full")
    return Path(f"/proc/{pid}/root/files")


def _running(host: Host, service: str) -> set[int]:
    """Return the pids of a service's running tasks."""
    filters = quote(json.dumps({"service": [f"crash_{service}"]}))
    statuses = (task["Status"] for task in host.ask("GET", f"/tasks?filters={filters}"))
    pids = {s["ContainerStatus"].get("PID", 0) for s in statuses if s["State"] == "running"}
    return pids - {0}
