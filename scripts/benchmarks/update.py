"""Time a rolling update of a service on one host, in each update order.

The service gets another image, `--parallelism` replicas at a time. It has no health check,
overlay network or visitors. The time runs from the API call until the update is `completed`,
with the default monitor period of 5 s. Swarm always uses runc.
"""

import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from scripts.benchmarks.services import (
    SETTLE_SECONDS,
    check_runtime,
    remove_service,
    runtime_label,
)
from scripts.benchmarks.tools.comparison import (
    Figures,
    Others,
    by_runtime,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.host import Host, wait_until
from scripts.benchmarks.tools.processor_time import machine_seconds, processor_seconds

ORDERS = ("stop-first", "start-first")


def update(
    replicas: int,
    parallelism: int,
    rounds: int,
    runtimes: Sequence[str],
    orders: Sequence[str],
    others: Others,
) -> dict[str, Any]:
    """Return the seconds and the processor time of an update, by order and runtime."""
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
