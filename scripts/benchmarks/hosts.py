"""Measure how the start and the rolling update of a service grow with the cluster.

The service has 2 replicas for each host, an overlay network, a published port, and an image
that only the first manager has. The update replaces one task at a time with one of another such
image, and is completed after the default monitor period; `replacement` is the update without
that period. All hosts share this machine's cores, so a time that grows as fast as the number of
hosts means that each host's work is constant. `--commit` also measures an earlier Shoal.
"""

import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

from scripts.benchmarks.tools.host import Host, load_images, sandbox, wait_until
from scripts.benchmarks.tools.processor_time import machine_seconds, processor_seconds
from tests.upgrade.versions import earlier

MANAGERS = 3
REPLICAS_PER_HOST = 2
_NAME = "bench"
_PORT = 8080
_SETTLE = 3.0  # seconds until the work that follows a join or a start is done
_MONITOR_SECONDS = 5
_SECONDS = 600.0
_UPDATE_CONFIG = {"Parallelism": 1, "Monitor": _MONITOR_SECONDS * 10**9}


def hosts(sizes: Sequence[int], commits: Sequence[str], *, start_only: bool) -> dict[str, Any]:
    """Return the results for each size, and those of the last divided by those of the first."""
    found = _version(sizes, sys.executable, start_only=start_only)
    for commit in commits:
        with earlier(commit) as version:
            found[commit] = _version(sizes, str(version.python), start_only=start_only)
    return found


def _version(sizes: Sequence[int], python: str, *, start_only: bool) -> dict[str, Any]:
    results = [_measure(size, python, start_only=start_only) for size in sizes]
    first, last = results[0], results[-1]
    found: dict[str, Any] = {"hosts_ratio": round(sizes[-1] / sizes[0], 1)}
    for step in first:
        found[f"{step}_ratio"] = round(last[step]["seconds"] / first[step]["seconds"], 1)
        if used := first[step].get("processor_seconds"):
            found[f"{step}_processor_ratios"] = {
                kind: round(last[step]["processor_seconds"][kind] / used[kind], 1)
                for kind in ("manager", "agent", "machine")
            }
    found["sizes"] = [
        {"hosts": size, "replicas": REPLICAS_PER_HOST * size, **steps}
        for size, steps in zip(sizes, results, strict=True)
    ]
    return found


def _measure(size: int, python: str, *, start_only: bool) -> dict[str, dict[str, Any]]:
    with sandbox(MANAGERS, size - MANAGERS, python, images=()) as cluster:
        first = cluster[0]
        load_images(first, ("demo-web-1", "demo-web-2"))
        first.ask("POST", "/networks/create", {"Name": _NAME, "Driver": "overlay"})
        start = _timed(cluster, lambda: _start(first, REPLICAS_PER_HOST * size))
        if start_only:
            return {"start": start}
        update = _timed(cluster, lambda: _update(first))
    replacement = {"seconds": round(update["seconds"] - _MONITOR_SECONDS, 2)}
    return {"start": start, "update": update, "replacement": replacement}


def _timed(cluster: Sequence[Host], step: Callable[[], None]) -> dict[str, Any]:
    time.sleep(_SETTLE)
    before, began = _processor_seconds(cluster), time.monotonic()
    step()
    seconds, after = time.monotonic() - began, _processor_seconds(cluster)
    used = {kind: round(after[kind] - before[kind], 2) for kind in after}
    return {"seconds": round(seconds, 2), "processor_seconds": used}


def _processor_seconds(cluster: Sequence[Host]) -> dict[str, float]:
    """Return the processor time so far of each kind of daemon, and of the whole machine.

    The rest of the machine's time is that of runtimes, containers and kernel threads.
    """
    found: dict[str, float] = defaultdict(float)
    for host in cluster:
        for kind, pid in host.pids().items():
            if pid:
                found[kind] += processor_seconds(pid)
    return {**found, "machine": machine_seconds()}


def _with_digest(host: Host, tag: str) -> str:
    """Resolve the digest, as `docker service create` does."""
    return f"{tag}@{host.ask('GET', f'/distribution/{tag}/json')['Descriptor']['digest']}"


def _start(host: Host, replicas: int) -> None:
    image = _with_digest(host, "demo/web:1")
    host.create(
        _NAME,
        replicas,
        image,
        TaskTemplate={"ContainerSpec": {"Image": image}, "Networks": [{"Target": _NAME}]},
        EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": _PORT}]},
        UpdateConfig=_UPDATE_CONFIG,
    )
    wait_until(lambda: host.running(_NAME) == replicas, f"{replicas} running tasks", _SECONDS)


def _update(host: Host) -> None:
    path = f"/services/{_NAME}"
    service = host.ask("GET", path)
    spec = service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = _with_digest(host, "demo/web:2")
    host.ask("POST", f"{path}/update?version={service['Version']['Index']}", spec)

    def is_completed() -> bool:
        status = host.ask("GET", path).get("UpdateStatus") or {}
        if status.get("State") == "paused":
            raise SystemExit(f"the update has failed: {status.get('Message')}")
        return status.get("State") == "completed"

    wait_until(is_completed, "update completed", _SECONDS)
