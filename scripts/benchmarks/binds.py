"""Measure a deploy whose project has a large dump, or many small files, in a bind.

The baseline is `tar | sha256sum` of the same folder, in the same run. The deploy uses a
local socket, and a monitor period of 1 ms instead of 5 s.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import Host, one_host, peak_megabytes

MEGABYTE = 1_000_000
_FILES_PER_DIRECTORY = 500
_COMPOSE = """\
name: binds
services:
  db:
    image: demo/sleep:1
    pull_policy: never
    volumes: ["./init:/init:MODE"]
    deploy: {update_config: {monitor: 1ms}}
"""


def binds(megabytes: int, files: int, *, is_writable: bool) -> dict[str, Any]:
    """Return the time and peak memory of a first deploy, and the time of an unchanged one."""
    with one_host() as host, tempfile.TemporaryDirectory() as directory:
        project = Path(directory)
        (project / "compose.yaml").write_text(
            _COMPOSE.replace("MODE", "rw" if is_writable else "ro")
        )
        _write_files(project, megabytes, files)
        os.sync()  # or the deploy's sync would wait for these files too
        began = time.monotonic()
        subprocess.run(["sh", "-c", "tar -c init | sha256sum >&2"], cwd=project, check=True)
        baseline = time.monotonic() - began
        agent = host.pids()["agent"]
        before = peak_megabytes(agent)
        seconds, client = _deploy(host, project)
        return {
            "megabytes": megabytes,
            "files": files,
            "writable": is_writable,
            "seconds": round(seconds, 1),
            "tar_and_hash_seconds": round(baseline, 1),
            "ratio": round(seconds / baseline, 1),
            "unchanged_seconds": round(_deploy(host, project)[0], 1),
            "client_peak_mb": client,
            "agent_peak_mb_before": before,
            "agent_peak_mb": peak_megabytes(agent),
        }


def _write_files(project: Path, megabytes: int, files: int) -> None:
    (project / "init").mkdir()
    with (project / "init" / "dump.sql").open("wb") as dump:
        for _ in range(megabytes):
            dump.write(os.urandom(MEGABYTE))
    for number in range(files):
        folder = project / "init" / str(number // _FILES_PER_DIRECTORY)
        folder.mkdir(exist_ok=True)
        (folder / f"file-{number}").write_text(str(number))


def _deploy(host: Host, project: Path) -> tuple[float, int]:
    """Return the seconds and the peak memory in MB of `shoal deploy`."""
    command = [sys.executable, "-m", "shoal.cli", "deploy", "-H", f"unix://{host.socket}"]
    began = time.monotonic()
    process = subprocess.Popen(command, cwd=project, stdout=sys.stderr)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit("shoal deploy failed")
    return time.monotonic() - began, usage.ru_maxrss * 1024 // MEGABYTE
