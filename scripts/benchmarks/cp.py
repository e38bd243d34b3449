"""Measure `shoal cp` with a number of small files, and with ten times as many.

For each direction, `memory_ratio` divides the peak memory for the larger copy by that for the
smaller one, in the command and in the node's copy program. `cpu_ratio` divides their processor
time for the larger copy by that of GNU tar, which packs and unpacks the same files.

On a tmpfs, expect a higher `cpu_ratio`, because creating a file costs tar much less there.
"""

import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.tools.host import peak_megabytes, sandbox_name
from scripts.benchmarks.tools.small_files import write_small_files
from tests.e2e.cluster import Cluster, build_images

_SAMPLE_SECONDS = 0.05


class _Cost(NamedTuple):
    command_mb: int
    node_mb: int
    cpu_seconds: float


def cp(files: int) -> dict[str, Any]:
    """Return the figures for a tenth of `files`, and for all of them."""
    build_images()
    cluster = Cluster(sandbox_name())
    try:
        cluster.up(1, 0)
        cluster.load("busybox-latest")
        with tempfile.TemporaryDirectory() as directory:
            return _measure(cluster, Path(directory), files)
    finally:
        cluster.sandbox("down", seconds=1800)  # some disks delete only 400 files a second


def _measure(cluster: Cluster, work: Path, files: int) -> dict[str, Any]:
    service = {"image": "busybox", "init": True, "command": "sleep 9999", "volumes": ["d:/d"]}
    project = {"name": "copies", "services": {"main": service}, "volumes": {"d": {}}}
    (work / "compose.yaml").write_text(json.dumps(project))
    _shoal(cluster, work, "deploy")
    costs: dict[str, list[_Cost]] = {"upload": [], "download": []}
    for count in (files // 10, files):
        write_small_files(work / str(count), count)
        costs["upload"].append(_shoal(cluster, work, "cp", str(count), "main:/d/"))
        costs["download"].append(_shoal(cluster, work, "cp", f"main:/d/{count}", f"to{count}"))
    tar = _tar_seconds(work, str(files))
    return {
        direction: {
            "few": few._asdict(),
            "many": many._asdict(),
            "memory_ratio": {
                "command": round(many.command_mb / few.command_mb, 2),
                "node": round(many.node_mb / few.node_mb, 2),
            },
            "cpu_ratio": round(many.cpu_seconds / tar, 1),
        }
        for direction, (few, many) in costs.items()
    }


def _shoal(cluster: Cluster, work: Path, *words: str) -> _Cost:
    """The agent has reaped its copy programs by the time that the command ends."""
    agent = cluster.pids("m1")["agent"] or 0
    before, own, node = _seconds_of_children(agent) + _seconds_of_own_children(), 0, 0
    command = [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words]
    process = subprocess.Popen(command, cwd=work, stdout=sys.stderr)
    while process.poll() is None:
        with suppress(OSError, IndexError):  # it has ended
            own = peak_megabytes(process.pid)
        node = max((node, *_copy_program_peaks(agent)))
        time.sleep(_SAMPLE_SECONDS)
    if process.returncode:
        raise SystemExit(f"shoal {' '.join(words)} failed")
    seconds = _seconds_of_children(agent) + _seconds_of_own_children() - before
    return _Cost(own, node, round(seconds, 2))


def _copy_program_peaks(agent: int) -> Iterator[int]:
    for children in Path(f"/proc/{agent}/task").glob("*/children"):
        with suppress(OSError, IndexError):  # it has ended
            for pid in children.read_text().split():
                if b"copy_program" in Path(f"/proc/{pid}/cmdline").read_bytes():
                    yield peak_megabytes(int(pid))


def _seconds_of_children(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def _seconds_of_own_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _tar_seconds(work: Path, folder: str) -> float:
    before = _seconds_of_own_children()
    script = 'mkdir by-tar && tar -c "$1" | tar -x -C by-tar'
    subprocess.run(["/bin/sh", "-c", script, "sh", folder], cwd=work, check=True)
    return _seconds_of_own_children() - before
