"""Measure an idle host with 50 containers, the ingress, and three health probes a second.

Of its 20 apps, each has a domain, and 30 containers have a health check every 10 s. The figures
are percent of one core. `runtime` is what the agent's children use: runc or crun, and the
probes' commands. `sum` adds the agent and conmon to that. All versions are measured at once,
so that a busy machine affects them alike. The part `host` compares such a host with Swarm.
"""

import asyncio
import time
from collections.abc import Mapping
from typing import Any

from scripts.benchmarks.services import runtime_label
from scripts.benchmarks.tools.comparison import (
    RUNTIMES,
    Figures,
    Others,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.host import Host, conmon_pids, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.tools import tool

_APPS, _DATABASES, _WORKERS = 20, 10, 19  # Traefik is the 50th container
_INTERVAL_SECONDS = 10
_SETTLE_SECONDS = 15.0
_ROUND_SECONDS = 60  # or the median would leave out the agent's rarer loops


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the usage with each runtime."""
    found = {}
    for runtime in RUNTIMES:
        with compared_hosts(Others(others.commits), [runtime]) as hosts:
            for host in hosts.values():
                start_apps(host, runtime)
            time.sleep(_SETTLE_SECONDS)
            results = [_round(hosts) for _ in range(rounds)]
        found[runtime] = {figure: summary(results, figure) for figure in ("agent", "sum")}
    return found


def start_apps(host: Host, runtime: str) -> None:
    """Start the ingress and the services, and wait until all containers are healthy."""
    asyncio.run(host.checked_shoal("ingress", "on", "--traefik", str(tool("traefik"))))
    labels = runtime_label(runtime)
    for number in range(_APPS):
        routed = {**labels, DOMAIN_LABEL: f"app{number}.bench.test:80"}
        _start_checked(host, f"web{number}", "demo/web:1", routed)
    for number in range(_DATABASES):
        _start_checked(host, f"db{number}", "demo/sleep:1", labels)
    host.create("worker", _WORKERS, "demo/sleep:1", Labels=labels)
    wait_until(lambda: host.running("worker") == _WORKERS, "the workers run", pause=0.2)


def _start_checked(host: Host, name: str, image: str, labels: Mapping[str, str]) -> None:
    """Start one service at a time, so that the probes are spread as on a real host."""
    check = {"Test": ["CMD-SHELL", "echo ok"], "Interval": _INTERVAL_SECONDS * 10**9}
    template = {"ContainerSpec": {"Image": image, "Healthcheck": check}}
    host.create(name, 1, image, Labels=labels, TaskTemplate=template)
    wait_until(lambda: host.running(name) == 1, f"{name} is healthy", pause=0.1)


def _round(hosts: Mapping[str, Host]) -> dict[str, Figures]:
    pids = {name: (host.pids()["agent"], conmon_pids(host)) for name, host in hosts.items()}
    before, began = {name: _seconds(*pids[name]) for name in hosts}, time.monotonic()
    time.sleep(_ROUND_SECONDS)
    after, took = {name: _seconds(*pids[name]) for name in hosts}, time.monotonic() - began
    return {
        name: {part: 100 * (used - before[name][part]) / took for part, used in end.items()}
        for name, end in after.items()
    }


def _seconds(agent: int, conmons: list[int]) -> Figures:
    own = processor_seconds(agent)
    parts = {
        "agent": own,
        "runtime": processor_seconds(agent, children=True) - own,
        "conmon": sum(map(processor_seconds, conmons)),
    }
    return parts | {"sum": sum(parts.values())}
