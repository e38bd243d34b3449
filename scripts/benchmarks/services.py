"""Measure removal and update of a service on one host."""

import json
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from scripts.benchmarks.host import Host, one_host, sandbox, wait_until
from scripts.benchmarks.processor_time import processor_seconds
from tests.upgrade.versions import earlier

IMAGE = "demo/sleep:1"


def start_service(host: Host, replicas: int) -> None:
    """Create the service `bench`, and wait until all its tasks run."""
    host.create("bench", replicas, IMAGE)
    wait_until(lambda: host.running("bench") == replicas, f"{replicas} running tasks")


def oci_configuration(host: Host) -> tuple[dict[str, Any], int]:
    """Return the OCI configuration of one of the containers, and its process id."""
    first = host.ask("GET", "/containers/json")[0]["Id"]
    pid = int(host.ask("GET", f"/containers/{first}/json")["State"]["Pid"])
    state = host.run.parent / "state"
    for place in (host.run, state):
        for found in Path(place).rglob("config.json"):
            config: dict[str, Any] = json.loads(found.read_text())
            if first in str(found) and "ociVersion" in config:
                return config, pid
    raise SystemExit("the container's OCI configuration was not found")


def remove(replicas: int) -> dict[str, Any]:
    """Measure from `service rm` until no container is left."""
    with one_host() as host:
        start_service(host, replicas)
        began = time.monotonic()
        host.ask("DELETE", "/services/bench")
        wait_until(lambda: host.containers() == 0, "no container left")
        seconds = time.monotonic() - began
    return {"replicas": replicas, "seconds": round(seconds, 3)}


def update(replicas: int, rounds: int, commits: Sequence[str]) -> dict[str, Any]:
    """Measure rolling updates, two tasks at a time, until all run the new image.

    The versions take turns, so that each round has them under the same conditions.
    """
    found: dict[str, Any] = {"replicas": replicas, "parallelism": 2}
    with ExitStack() as stack:
        hosts = {"shoal": stack.enter_context(one_host())}
        for commit in commits:
            python = str(stack.enter_context(earlier(commit)).python)
            hosts[commit] = stack.enter_context(sandbox(1, 0, python))[0]
        for order in ("stop-first", "start-first"):
            results = [
                {version: _update(host, replicas, order) for version, host in hosts.items()}
                for _ in range(rounds)
            ]
            found[order] = {
                version: {
                    key: round(median(result[version][key] for result in results), 2)
                    for key in results[0][version]
                }
                for version in hosts
            }
            for commit in commits:
                ratios = (
                    each["shoal"]["seconds"] / each[commit]["seconds"] for each in results
                )
                found[order][f"ratio_to_{commit}"] = round(median(ratios), 2)
    return found


def _update(host: Host, replicas: int, order: str) -> dict[str, float]:
    """Return the update's duration, and the processor time of the daemons."""
    config = {"Parallelism": 2, "Order": order, "Monitor": 1_000_000}
    host.create("bench", replicas, "demo/web:1", UpdateConfig=config)
    wait_until(lambda: host.running("bench") == replicas, "all running")
    service = host.ask("GET", "/services/bench")
    spec = service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "demo/web:2"
    before, began = _processor_times(host), time.monotonic()
    host.ask("POST", f"/services/bench/update?version={service['Version']['Index']}", spec)
    wait_until(lambda: _state(host) == "completed", "update completed")
    seconds, after = time.monotonic() - began, _processor_times(host)
    host.ask("DELETE", "/services/bench")
    wait_until(lambda: host.containers() == 0, "no container left")
    return {"seconds": seconds} | {f"{name}_cpu": after[name] - before[name] for name in before}


def _processor_times(host: Host) -> dict[str, float]:
    pids = host.pids()
    return {name: processor_seconds(pids[name]) for name in ("manager", "agent", "etcd")}


def _state(host: Host) -> str:
    status = host.ask("GET", "/services/bench").get("UpdateStatus") or {}
    return str(status.get("State", ""))
