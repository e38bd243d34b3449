"""Measure how long tasks and the API are affected when a host fails.

Hosts fail by a power cut or by an unplugged cable, and neither closes their connections.
Each case is repeated on one cluster of three managers and two workers, and the
host is brought back before the next. A host whose tasks are timed runs all 20 of them.
`--commit` then does the same with an earlier Shoal.

Each time runs from the start of the `shoal sandbox` command that causes the failure until a
manager lists the tasks as running. The tasks have no health check.
"""

import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from scripts.benchmarks.services import SETTLE_SECONDS
from scripts.benchmarks.tools.host import Host, sandbox, wait_until
from tests.upgrade.versions import earlier

REPLICAS = 20


def failover(rounds: int, commits: Sequence[str]) -> dict[str, Any]:
    """Return seconds from the failure until recovery, sorted."""
    found = _failover(rounds, sys.executable)
    for commit in commits:
        with earlier(commit) as version:
            for case, before in _failover(rounds, str(version.python)).items():
                ratio = round(found[case]["median_s"] / before["median_s"], 2)
                found[case] |= {commit: before, f"ratio_to_{commit}": ratio}
    return found


def _failover(rounds: int, python: str) -> dict[str, Any]:
    with sandbox(3, 2, python) as hosts:
        cluster = Cluster(hosts, python)
        victims = [("w1", "w2")[number % 2] for number in range(rounds)]
        lost = [cluster.lose_worker(victim, ("kill",), ("start",)) for victim in victims]
        cut = [
            cluster.lose_worker(victim, ("link", "down"), ("link", "up")) for victim in victims
        ]
        leaders = [cluster.lose_leader(1, ("kill",), ("start",)) for _ in range(rounds)]
        moved = [cluster.lose_leaders_tasks(("kill",), ("start",)) for _ in range(rounds)]
        # With one replica per host, the one that a new leader assigns to the lost host comes
        # late. This case is last: leaders that return at once make the next takeovers slower.
        alone = [
            cluster.lose_leader(5, ("link", "down"), ("link", "up")) for _ in range(rounds)
        ]
    return {
        "worker_killed": summary(lost),
        "worker_cut_off": summary(cut),
        "leader_killed": summary(leaders),
        "leader_cut_off": summary(alone),
        "tasks_of_killed_leader": summary(moved),
    }


def node_events(at: Host) -> Counter[str]:
    entries = at.ask("GET", "/shoal/v1/timeline?kind=node&limit=1000")["Entries"]
    return Counter(entry["Action"] for entry in entries)


def summary(seconds: list[float]) -> dict[str, Any]:
    ordered = sorted(seconds)
    return {
        "median_s": round(ordered[len(ordered) // 2], 2),
        "worst_s": round(ordered[-1], 2),
        "all_s": [round(value, 2) for value in ordered],
    }


class Cluster:
    """A sandbox whose hosts and links can fail."""

    def __init__(self, hosts: list[Host], python: str = sys.executable) -> None:
        self._python = python
        # Directories are <sandbox>/<host>/run.
        self._name = hosts[0].run.parent.parent.name
        self._hosts = {host.run.parent.name: host for host in hosts}

    def lose_packets(self, percent: float) -> None:
        """Drop this share of the packets between any two hosts, in each direction."""
        for host in self._hosts:
            self._sandbox(host, "link", "loss", f"{percent:f}")

    def lose_worker(self, victim: str, fail: Sequence[str], restore: Sequence[str]) -> float:
        """Return seconds until as many tasks run on the other hosts as before."""
        return self._time_loss_of(self._hosts["m1"], victim, fail, restore)

    def lose_leaders_tasks(self, fail: Sequence[str], restore: Sequence[str]) -> float:
        """Like `lose_worker`, for the leader's host."""
        victim = leader_name(self._hosts["m1"])
        other = next(host for host in ("m1", "m2", "m3") if host != victim)
        return self._time_loss_of(self._hosts[other].reconnected(), victim, fail, restore)

    def _time_loss_of(
        self, at: Host, victim: str, fail: Sequence[str], restore: Sequence[str]
    ) -> float:
        lost = _node(at, victim)
        _start_all_on(at, lost)
        began = time.monotonic()
        self._sandbox(victim, *fail)
        wait_until(lambda: _elsewhere(at, "many", lost) == REPLICAS, "all run elsewhere")
        seconds = time.monotonic() - began
        self._bring_back(at, victim, *restore)
        at.ask("DELETE", "/services/many")
        return seconds

    def lose_leader(self, replicas: int, fail: Sequence[str], restore: Sequence[str]) -> float:
        """Return seconds until a service created right after the failure runs."""
        at = self._hosts["m1"]
        victim = leader_name(at)
        other = next(host for host in ("m1", "m2", "m3") if host != victim)
        at = self._hosts[other].reconnected()
        began = time.monotonic()
        self._sandbox(victim, *fail)
        at.create("after", replicas, "demo/sleep:1")
        wait_until(lambda: at.running("after") == replicas, "all run")
        seconds = time.monotonic() - began
        self._bring_back(at, victim, *restore)
        at.ask("DELETE", "/services/after")
        return seconds

    def _bring_back(self, at: Host, victim: str, *restore: str) -> None:
        self._sandbox(victim, *restore)
        wait_until(lambda: _state(at, victim) == ("ready", "reachable"), f"{victim} is back")
        self._hosts[victim] = back = self._hosts[victim].reconnected()
        if victim.startswith("m"):
            wait_until(back.serves, f"the manager of {victim} is back")

    def _sandbox(self, host: str, verb: str, *words: str) -> None:
        command = [self._python, "-m", "shoal.cli", "sandbox", verb, host, *words]
        subprocess.run([*command, "--name", self._name], check=True, cwd="/")


def _start_all_on(at: Host, node: str) -> None:
    """Start the service `many` on one node. The others are paused meanwhile."""
    others = [other["ID"] for other in _nodes(at) if other["ID"] != node]
    _set_availability(at, others, "pause")
    at.create("many", REPLICAS, "demo/sleep:1")
    wait_until(lambda: at.running("many") == REPLICAS, "all run")
    _set_availability(at, others, "active")
    time.sleep(SETTLE_SECONDS)
    if moved := _elsewhere(at, "many", node):
        raise SystemExit(f"{moved} of {REPLICAS} tasks run on other nodes before the failure")


def _set_availability(at: Host, nodes: Sequence[str], availability: str) -> None:
    for identity in nodes:
        node = at.ask("GET", f"/nodes/{identity}")
        spec = node["Spec"] | {"Availability": availability}
        at.ask("POST", f"/nodes/{identity}/update?version={node['Version']['Index']}", spec)


def _nodes(at: Host) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = at.ask("GET", "/nodes")
    return [node for node in found if node.get("Description", {}).get("Hostname")]


def _state(at: Host, hostname: str) -> tuple[str, str]:
    for node in _nodes(at):
        if node["Description"]["Hostname"] == hostname:
            manager = node.get("ManagerStatus", {}).get("Reachability", "reachable")
            return node["Status"]["State"], manager
    return "", ""


def _node(at: Host, hostname: str) -> str:
    return next(n["ID"] for n in _nodes(at) if n["Description"]["Hostname"] == hostname)


def leader_name(at: Host) -> str:
    return next(
        str(node["Description"]["Hostname"])
        for node in _nodes(at)
        if node.get("ManagerStatus", {}).get("Leader")
    )


def _elsewhere(at: Host, service: str, lost: str) -> int:
    filters = msgspec.json.encode({"service": [service], "desired-state": ["running"]})
    tasks = at.ask("GET", f"/tasks?filters={quote(filters)}")
    return sum(
        task["Status"]["State"] == "running" and task.get("NodeID") != lost for task in tasks
    )
