"""The service `bench`, which several benchmarks start, inspect and remove on one host."""

import json
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.docker_engine import SwarmHost
from scripts.benchmarks.tools.host import Host, wait_until

IMAGE = "demo/sleep:1"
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
