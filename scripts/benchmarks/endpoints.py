"""Measure how quickly all hosts and containers know a changed endpoint, and what it costs.

One network spans five hosts, first with few services, then with many. The number of endpoints
is the same: one more service without a virtual IP has the rest. Each change adds or removes a
replica of one service. It is timed from the API call, and for a new replica also from the start
of its process, until the rules in the last container have the changed virtual IP and the DNS
server on each host returns the changed addresses. An agent updates the forwarding entries of
its host before these. The tasks have a stop grace period of 0.
"""

import random
import time
from datetime import datetime
from statistics import median
from typing import Any
from urllib.parse import quote

import msgspec

from scripts.benchmarks.memory import resident_mb
from scripts.benchmarks.tools.change_observers import ChangeObservers
from scripts.benchmarks.tools.host import Host, sandbox, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds

IMAGE, NETWORK = "demo/sleep:1", "bench"
REPLICAS = 5
SUBNET = "10.50.0.0/16"
WORKERS = 4
SECONDS, REST, LONG = 30.0, 0.5, 900.0


def endpoints(few: int, many: int, rounds: int) -> dict[str, Any]:
    """Return the results with few and many services, and the ratio of costs per namespace."""
    with sandbox(1, WORKERS) as hosts:
        pools = {"Config": [{"Subnet": SUBNET}]}
        made = {"Name": NETWORK, "Driver": "overlay", "IPAM": pools}
        hosts[0].ask("POST", "/networks/create", made)
        cluster = _Cluster(hosts, many * REPLICAS)
        found = {f"{count}_services": cluster.stage(count, rounds) for count in (few, many)}
    small, large = found.values()
    return {
        "hosts": 1 + WORKERS,
        **found,
        "ratio": round(large["namespace_us"] / small["namespace_us"], 2),
        "agents_ratio": round(large["agents_namespace_us"] / small["agents_namespace_us"], 2),
    }


class _Change(msgspec.Struct):
    """One change: seconds until the last namespace and the last DNS server had it."""

    rules: float
    names: float
    spread: list[float]
    began: float


class _Cluster:
    def __init__(self, hosts: list[Host], endpoints: int) -> None:
        self._hosts = {host.run.parent.name: host for host in hosts}
        self._manager = hosts[0]
        self._endpoints = endpoints
        self._services = 0
        self._create("others", 0, EndpointSpec={"Mode": "dnsrr"})
        self._random = random.Random(4)  # noqa: S311 - chooses the services to change

    def stage(self, services: int, rounds: int) -> dict[str, Any]:
        """Scale up to this many services, then change random ones repeatedly."""
        others = self._endpoints - services * REPLICAS
        if self._services:
            self._scale("others", others)
            wait_until(self._all_run, "the service others is scaled down", timeout=LONG)
        began, before = time.monotonic(), self._processor_time()
        running = self._manager.running("others")
        for number in range(self._services, services):
            self._create(f"s{number}", REPLICAS)
        self._scale("others", others)
        added = (services - self._services) * REPLICAS + others - running
        self._services = services
        wait_until(self._all_run, f"{self._endpoints} tasks run", timeout=LONG)
        started = time.monotonic() - began
        busy = _processor_time_between(before, self._processor_time())
        observers = ChangeObservers(
            {name: host.container_pids() for name, host in self._hosts.items()}
        )
        try:
            return {
                "endpoints": len(observers),
                "started_a_second": round(added / started, 1),
                "start_cpu_ms": {k: round(v * 1e3 / added, 1) for k, v in busy.items()},
                **self._changes(observers, rounds),
                "memory_mb": self._memory(),
            }
        finally:
            observers.close()

    def _changes(self, observers: ChangeObservers, rounds: int) -> dict[str, Any]:
        time.sleep(2)  # until startup work is done
        before = self._processor_time()
        came, went = [], []
        for _ in range(rounds):
            name = f"s{self._random.randrange(self._services)}"
            came.append(self._change(observers, name, REPLICAS + 1))
            went.append(self._change(observers, name, REPLICAS))
        busy = _processor_time_between(before, self._processor_time())
        spread = [gap for change in (*came, *went) for gap in change.spread]
        changes = 2 * rounds
        return {
            "comes": {
                **_summary(came),
                "from_start_s": _median_and_worst([change.began for change in came]),
            },
            "goes": _summary(went),
            "namespace_us": round(median(spread), 1),
            "agents_namespace_us": round(busy["agents"] * 1e6 / changes / len(observers), 1),
            "change_cpu_ms": {k: round(v * 1e3 / changes, 1) for k, v in busy.items()},
        }

    def _create(self, name: str, replicas: int, **spec: Any) -> None:
        template = {
            "ContainerSpec": {"Image": IMAGE, "StopGracePeriod": 0},
            "Networks": [{"Target": NETWORK}],
        }
        self._manager.create(name, replicas, IMAGE, TaskTemplate=template, **spec)

    def _scale(self, name: str, replicas: int) -> None:
        service: dict[str, Any] = self._manager.ask("GET", f"/services/{name}")
        spec, version = service["Spec"], service["Version"]["Index"]
        spec["Mode"]["Replicated"]["Replicas"] = replicas
        self._manager.ask("POST", f"/services/{name}/update?version={version}", spec)

    def _change(self, observers: ChangeObservers, name: str, replicas: int) -> _Change:
        ips = self._manager.ask("GET", f"/services/{name}")["Endpoint"]["VirtualIPs"]
        address = ips[-1]["Addr"].partition("/")[0]
        known = self._containers(name)
        observers.discard_events()
        wall, began = time.time_ns() / 1e9, time.monotonic()
        self._scale(name, replicas)
        rules, names = observers.wait_for_change(address, f"tasks.{name}", replicas, SECONDS)
        fresh = self._containers(name).items() - known.items()
        start = max((began + at - wall for _, at in fresh), default=began)
        wait_until(
            lambda: len(self._containers(name)) == replicas, "the old container is removed"
        )
        time.sleep(REST)  # until the hosts are idle again
        return _Change(
            rules=rules.last() - began,
            names=names.last() - began,
            spread=rules.spread_us(),
            began=max(rules.last(), names.last()) - start,
        )

    def _containers(self, service: str) -> dict[str, float]:
        """Return the running containers of a service, with the time at which each started."""
        label = f"com.docker.swarm.service.name={service}"
        filters = quote(msgspec.json.encode({"label": [label]}))
        return {
            container["Id"]: _started_at(host.ask("GET", f"/containers/{container['Id']}/json"))
            for host in self._hosts.values()
            for container in host.ask("GET", f"/containers/json?filters={filters}")
        }

    def _all_run(self) -> bool:
        time.sleep(1)  # more frequent polling would affect the results
        found = self._manager.ask("GET", "/services?status=true")
        running = sum(service["ServiceStatus"]["RunningTasks"] for service in found)
        wanted = sum(service["ServiceStatus"]["DesiredTasks"] for service in found)
        return bool(
            running == wanted == sum(host.containers() for host in self._hosts.values())
        )

    def _processor_time(self) -> dict[int, tuple[str, float]]:
        """Return the seconds of processor time that each daemon has used."""
        return {
            pid: (name, processor_seconds(pid))
            for host in self._hosts.values()
            for name, pid in host.pids().items()
            if pid
        }

    def _memory(self) -> dict[str, float]:
        """Return the memory of the manager host's daemons and of a worker's agent."""
        manager = {k: resident_mb(v) for k, v in self._manager.pids().items() if v}
        worker = resident_mb(self._hosts["w1"].pids()["agent"])
        return {**manager, "worker's agent": worker}


def _processor_time_between(
    before: dict[int, tuple[str, float]], after: dict[int, tuple[str, float]]
) -> dict[str, float]:
    """Return the processor time used in between, in seconds: manager, etcd, and all agents."""
    found = {"manager": 0.0, "etcd": 0.0, "agents": 0.0}
    for pid, (name, seconds) in after.items():
        kind = "agents" if name == "agent" else name
        if kind in found:
            found[kind] += seconds - before[pid][1]
    return found


def _started_at(container: dict[str, Any]) -> float:
    text = container["State"]["StartedAt"]
    whole, _, part = text.rstrip("Z").partition(".")
    return datetime.fromisoformat(f"{whole}+00:00").timestamp() + float(f"0.{part or 0}")


def _summary(changes: list[_Change]) -> dict[str, Any]:
    return {
        "rules_s": _median_and_worst([change.rules for change in changes]),
        "names_s": _median_and_worst([change.names for change in changes]),
    }


def _median_and_worst(seconds: list[float]) -> dict[str, float]:
    return {"median": round(median(seconds), 3), "worst": round(max(seconds), 3)}
