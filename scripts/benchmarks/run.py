"""Measure `docker run --rm busybox true` against its floor: the CLI's start and bare runc."""

import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from scripts.benchmarks.services import oci_configuration
from scripts.benchmarks.tools.bare_runc import bare_run, copy_root
from scripts.benchmarks.tools.host import ROOT, Host, one_host
from scripts.benchmarks.tools.processor_time import processor_seconds


def run(rounds: int) -> dict[str, Any]:
    """Return medians in milliseconds. The floor has an empty network namespace."""
    with one_host() as host:
        _docker(host, "load", "-i", str(ROOT / "build" / "images" / "busybox-latest.tar"))
        _docker(host, "run", "-d", "busybox", "sleep", "3600")
        config, pid = oci_configuration(host)
        config["process"]["args"] = ["true"]
        root, agent = copy_root(pid), host.pids()["agent"]
        before = processor_seconds(agent)
        docker_run = partial(_docker, host, "run", "--rm")
        try:
            with bare_run(config, root) as runc:
                steps = {
                    "run_ms": partial(docker_run, "busybox", "true"),
                    "without_network_ms": partial(docker_run, "--net=none", "busybox", "true"),
                    "cli_ms": partial(_docker, host, "--version"),
                    "runc_ms": runc,
                }
                found = _medians(steps, rounds)
        finally:
            shutil.rmtree(root)
        agent_seconds = processor_seconds(agent) - before
    floor = found["cli_ms"] + found["runc_ms"]
    return {
        **found,
        "floor_ms": round(floor, 1),
        "ratio": round(found["run_ms"] / floor, 2),
        "agent_processor_ms_per_run": round(agent_seconds * 1000 / (2 * rounds), 1),
    }


def _medians(steps: Mapping[str, Callable[[], None]], rounds: int) -> dict[str, float]:
    """Run the steps in turn, so that other load on the machine slows all of them alike."""
    seconds: dict[str, list[float]] = {name: [] for name in steps}
    for _ in range(rounds):
        for name, step in steps.items():
            began = time.monotonic()
            step()
            seconds[name].append(time.monotonic() - began)
    return {name: round(statistics.median(times) * 1000, 1) for name, times in seconds.items()}


def _docker(host: Host, *words: str) -> None:
    command = ["docker", "-H", f"unix://{host.socket}", *words]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
