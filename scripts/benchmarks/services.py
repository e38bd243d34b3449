"""Measure removal and update of a service on one host."""

import json
import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.host import Host, one_host, wait_until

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


def update(replicas: int) -> dict[str, Any]:
    """Measure a rolling update, two tasks at a time, until all run the new image."""
    found: dict[str, Any] = {"replicas": replicas, "parallelism": 2}
    for order in ("stop-first", "start-first"):
        with one_host() as host:
            found[order.replace("-", "_") + "_seconds"] = round(
                _update(host, replicas, order), 3
            )
    return found


def _update(host: Host, replicas: int, order: str) -> float:
    config = {"Parallelism": 2, "Order": order, "Monitor": 1_000_000}
    host.create("bench", replicas, "demo/web:1", UpdateConfig=config)
    wait_until(lambda: host.running("bench") == replicas, "all running")
    service = host.ask("GET", "/services/bench")
    spec = service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "demo/web:2"
    began = time.monotonic()
    host.ask("POST", f"/services/bench/update?version={service['Version']['Index']}", spec)
    wait_until(lambda: _state(host) == "completed", "update completed")
    return time.monotonic() - began


def _state(host: Host) -> str:
    status = host.ask("GET", "/services/bench").get("UpdateStatus") or {}
    return str(status.get("State", ""))
