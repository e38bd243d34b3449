"""Measure removal and update of a service on one host."""

import json
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.comparison import (
    Figures,
    Others,
    by_runtime,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.docker_engine import SwarmHost
from scripts.benchmarks.tools.host import Host, one_host, wait_until
from scripts.benchmarks.tools.processor_time import machine_seconds, processor_seconds

IMAGE = "demo/sleep:1"
ORDERS = ("stop-first", "start-first")
SETTLE_SECONDS = 1.0  # the kernel frees namespaces and cgroups in the background


def start_service(host: Host, replicas: int) -> None:
    """Create the service `bench`, and wait until all its tasks run."""
    host.create("bench", replicas, IMAGE)
    wait_until(lambda: host.running("bench") == replicas, f"{replicas} running tasks")


def remove_service(host: Host) -> None:
    """Remove the service `bench`, and wait until its containers are gone."""
    host.ask("DELETE", "/services/bench")
    wait_until(lambda: host.containers() == 0, "no container left")


def runtime_label(runtime: str) -> dict[str, str]:
    """Return the labels of a service that uses this runtime. Swarm ignores them."""
    return {"shoal.run.runtime": runtime}


def check_runtime(host: Host, runtime: str, replicas: int) -> None:
    """Exit unless Shoal has used the runtime of the label."""
    states = list((host.run / "oci" / runtime).glob("[!.]*"))
    if not isinstance(host, SwarmHost) and len(states) != replicas:
        raise SystemExit(f"the containers were not started by {runtime}")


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
        remove_service(host)
        seconds = time.monotonic() - began
    return {"replicas": replicas, "seconds": round(seconds, 3)}


def update(
    replicas: int,
    parallelism: int,
    rounds: int,
    runtimes: Sequence[str],
    orders: Sequence[str],
    others: Others,
) -> dict[str, Any]:
    """Measure rolling updates until they are complete, with the default monitor period."""
    found = {"replicas": replicas, "parallelism": parallelism, **others.versions()}
    with compared_hosts(others, runtimes) as hosts:
        for order in orders:
            config = {"Parallelism": parallelism, "Order": order}
            results = by_runtime(hosts, runtimes, rounds, partial(_update, replicas, config))
            found[order] = {
                runtime: summary(results[runtime], "seconds") for runtime in results
            }
    return found


def _update(replicas: int, config: Mapping[str, object], host: Host, runtime: str) -> Figures:
    """Return the update's duration, and the processor time of the daemons and the machine."""
    labels = runtime_label(runtime)
    host.create("bench", replicas, "demo/web:1", UpdateConfig=config, Labels=labels)
    wait_until(lambda: host.running("bench") == replicas, "all running")
    check_runtime(host, runtime, replicas)
    time.sleep(SETTLE_SECONDS)
    service = host.ask("GET", "/services/bench")
    spec = service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "demo/web:2"
    before, began = _processor_times(host), time.monotonic()
    host.ask("POST", f"/services/bench/update?version={service['Version']['Index']}", spec)
    wait_until(lambda: _state(host, service["ID"]) == "completed", "update completed")
    seconds, after = time.monotonic() - began, _processor_times(host)
    remove_service(host)
    return {"seconds": seconds} | {f"{name}_cpu": after[name] - before[name] for name in before}


def _processor_times(host: Host) -> Figures:
    daemons = {name: processor_seconds(pid) for name, pid in host.pids().items() if pid}
    return daemons | {"machine": machine_seconds()}


def _state(host: Host, service_id: str) -> str:
    status = host.ask("GET", f"/services/{service_id}").get("UpdateStatus") or {}
    return str(status.get("State", ""))
