"""Measure what etcd still uses after configs were deleted: memory and file size in MB."""

import base64
import os
import signal
import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import Host, one_host

SIZE = 500_000
SETTLE = 180.0
"""Seconds until history is compacted, the Raft log shortened and the file defragmented."""

RESTART = 10.0


def store(configs: int, rounds: int) -> dict[str, Any]:
    """Create and delete configs of 500 KB on a single manager host, several times."""
    with one_host() as host:
        idle = _usage(host)
        after = []
        for number in range(rounds):
            _round(host, configs, number)
            after.append(_usage(host))
        time.sleep(SETTLE)
        settled = _usage(host)
        os.kill(host.pids()["etcd"], signal.SIGKILL)
        time.sleep(RESTART)
        restarted = _usage(host)
    return {
        "written_mb": configs * rounds * SIZE // 10**6,
        "idle": idle,
        "after_rounds": after,
        "settled": settled,
        "restarted": restarted,
        "settled_ratio": round(settled["memory_mb"] / idle["memory_mb"], 1),
    }


def _round(host: Host, configs: int, number: int) -> None:
    made = [
        host.ask(
            "POST",
            "/configs/create",
            {"Name": f"c{number}-{n}", "Data": base64.b64encode(os.urandom(SIZE)).decode()},
        )["ID"]
        for n in range(configs)
    ]
    for config in made:
        host.ask("DELETE", f"/configs/{config}")


def _usage(host: Host) -> dict[str, float]:
    """Return the memory of the process without mapped files, and the size of its file."""
    status = Path(f"/proc/{host.pids()['etcd']}/status").read_text()
    own = next(line for line in status.splitlines() if line.startswith("RssAnon:"))
    file = host.run.parent / "state" / "etcd" / "data" / "member" / "snap" / "db"
    return {
        "memory_mb": round(int(own.split()[1]) / 1024, 1),
        "file_mb": round(file.stat().st_blocks * 512 / 10**6, 1),
    }
