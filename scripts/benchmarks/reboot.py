"""Measure what visitors and a database notice of reboots.

Three managers and two workers are connected by a mesh. Two sites of `shoal deploy`, with one
and two replicas, each get 20 HTTPS requests a second at the floating IP, on new connections.
PostgreSQL runs on a replicated volume, and its client records each acknowledged commit.
Its restart delay is 1 s instead of 5 s.

all      `shoal node reboot --all`, and each node's tasks before it and two minutes after it
leader   `shoal sandbox reboot` of the leader, while it holds the floating IP

A simulated host only restarts its processes, so a real reboot takes longer. A request fails
after 10 s. Failed requests are listed with their times, and the hosts' logs are kept in
build/reboot.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

from scripts.benchmarks.floating_ip import FloatingSite
from scripts.benchmarks.load.visitor import Visitor
from scripts.benchmarks.tools.host import ROOT, Host, wait_until
from shoal.cli.sandbox.registry import DEFAULT_BASE
from shoal.common.clock import SystemClock
from shoal.model.api.routes.shoal_routes import REPLICATED_VOLUME_LIST
from tests.e2e.cluster import Cluster, build_images, container_of
from tests.e2e.images import debian_image
from tests.faults.volume_ledger import Ledger, missing_commits
from tests.faults.volume_trial import WRITER, create_database
from tests.polling import eventually
from tests.volume_watchdog import watchdog

Figures = dict[str, Any]
_SITES = {"one": 1, "two": 2}
"""The replicas of each app."""
_DATABASE = "postgres"
_LOGS = ROOT / "build" / "reboot"
_SPREAD_SECONDS, _GAP_SECONDS, _WATCHDOG_SECONDS = 120, 1.0, 1200


class _Bench:
    def __init__(self, cluster: Cluster, work: Path) -> None:
        self.cluster, self._work = cluster, work
        self.site = FloatingSite([Host(host) for host in cluster.hosts.values()])
        self._ledger = Ledger(work / "ledger")

    def deploy(self) -> None:
        create_database(self.cluster, _DATABASE, self._ledger)
        self.site.shoal("ingress", "on", "--floating-ip", self.site.address)
        for app, replicas in _SITES.items():
            web = {
                "image": "demo/web:1",
                "pull_policy": "never",
                "healthcheck": {"test": "wget -qO- 127.0.0.1"},
                "deploy": {"replicas": replicas},
            }
            file = self._work / f"{app}.json"
            file.write_text(json.dumps({"services": {"web": web}}))
            self.site.shoal("deploy", "-f", str(file), "-p", app, "--domain", f"{app}.test")
            with self.site.visiting(f"{app}.test"):
                pass  # its route and certificate are there

    def settle(self) -> None:
        """Wait until every node could hold the address, and the database has two copies."""

        def volume_state() -> str:
            listed = self.cluster.call("m1", REPLICATED_VOLUME_LIST.path()) or [{}]
            return str(listed[0].get("State"))

        self.site.holder()
        eventually(volume_state, lambda state: state == "ok", 120, pause=0.5)
        now = time.monotonic()
        wait_until(lambda: self._ledger.has_committed_since(now), "PostgreSQL commits")

    def tasks(self) -> dict[str, int]:
        """Count each node's running tasks, without those of global services."""
        manager = self.site.hosts["m1"].reconnected()
        names = {n["ID"]: n["Description"]["Hostname"] for n in manager.ask("GET", "/nodes")}
        counts = Counter(
            names[task["NodeID"]]
            for task in manager.ask("GET", "/tasks")
            if task.get("Slot") and task["Status"]["State"] == "running"
        )
        return {name: counts[name] for name in self.cluster.hosts}

    @contextmanager
    def observed(self) -> Iterator[Figures]:
        """Visit the sites during the block. The figures are complete after it."""
        figures = Figures()
        self.settle()
        with ExitStack() as stack:
            visitors = {a: stack.enter_context(self.site.visiting(f"{a}.test")) for a in _SITES}
            began = time.monotonic()
            yield figures
            self.settle()
        for app, visitor in visitors.items():
            figures[f"replicas_{_SITES[app]}"] = visitor.summary()
            _list_failures(app, visitor)
        failed = sum(bool(v.failure) for visitor in visitors.values() for v in visitor.visits)
        figures |= {"failed_requests": failed, **self._commits(began)}
        figures["met"] = not failed and not figures["lost_commits"]
        figures["load"] = round(os.getloadavg()[1], 1)

    def _commits(self, began: float) -> Figures:
        acknowledged = self._ledger.acknowledged()
        node = max(self._ledger.runs().values(), key=lambda run: run.last_began).node
        container = container_of(self.cluster, node, _DATABASE)
        summary = self.cluster.docker(node, "exec", container, *WRITER, _DATABASE, "summarize")
        times = [began, *(at for at in self._ledger.commit_times() if at > began)]
        gaps = (later - earlier for earlier, later in pairwise(times))
        return {
            "commits": len(times) - 1,
            "lost_commits": list(missing_commits(acknowledged, json.loads(summary))),
            "database_gaps_s": [round(gap, 1) for gap in gaps if gap > _GAP_SECONDS],
        }

    def keep_logs(self) -> None:
        _LOGS.mkdir(parents=True, exist_ok=True)
        for host in self.cluster.hosts:
            state = self.cluster.run_directory(host).with_name("state")
            shutil.copy(state / "host.log", _LOGS / f"{host}.log")
        for service in ("shoal-ingress", "shoal-floating-ip"):
            logs = self.cluster.docker("m1", "service", "logs", "-t", service, check=False)
            (_LOGS / f"{service}.log").write_text(logs)
        (_LOGS / "tasks.json").write_text(json.dumps(self.cluster.call("m1", "/tasks")))


def _list_failures(app: str, visitor: Visitor) -> None:
    now, clock = time.monotonic(), SystemClock().now()
    counts = Counter(
        (f"{clock - timedelta(seconds=now - visit.began):%T}", visit.failure)
        for visit in sorted(visitor.visits)
        if visit.failure
    )
    for (second, failure), count in counts.items():
        print(f"{second} {app}: {count} x {failure}", file=sys.stderr)


def _all(bench: _Bench) -> Figures:
    command = *bench.cluster.shoal, "node", "reboot", "--all"
    with bench.observed() as figures:
        before, began = bench.tasks(), time.monotonic()
        subprocess.run([*command, "-H", bench.cluster.hosts["m1"]["docker_host"]], check=True)
        figures["seconds"] = round(time.monotonic() - began, 1)
        time.sleep(_SPREAD_SECONDS)
        after = bench.tasks()
    figures["met"] &= all(after[node] <= before[node] + 1 for node in before)
    return figures | {"tasks_before": before, "tasks_after": after}


def _leader(bench: _Bench) -> Figures:
    leader = _give_address_to_leader(bench)
    with bench.observed() as figures:
        began = time.monotonic()
        bench.cluster.reboot(leader)
        figures["seconds"] = round(time.monotonic() - began, 1)
    return figures


def _give_address_to_leader(bench: _Bench) -> str:
    """Let only the leader run Traefik for a moment: a holder keeps the address afterwards."""
    leader, site = bench.cluster.leader("m1"), bench.site
    if site.holder() != leader:
        site.shoal("node", "label", leader, "holder=true")
        site.shoal("ingress", "on", "--node-label", "holder=true")
        eventually(site.holders, lambda holders: holders == [leader], pause=0.5)
        site.shoal("ingress", "on", "--node-label", "")
    if (site.holder(), bench.cluster.leader("m1")) != (leader, leader):
        raise SystemExit(f"{leader} did not stay the leader and the holder; run this again")
    return leader


PARTS: Mapping[str, Callable[[_Bench], Figures]] = {"all": _all, "leader": _leader}


def reboot(parts: Sequence[str], *, has_mesh: bool) -> Figures:
    """Return the figures of each part, all from one cluster."""
    cluster = Cluster(f"b{os.getpid() % 100000}")
    down = *cluster.shoal, "sandbox", "down", "--name", cluster.name
    build_images()
    debian_image.debian_archive()
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(watchdog(DEFAULT_BASE / cluster.name, _WATCHDOG_SECONDS, down))
        stack.callback(cluster.sandbox, "down")
        cluster.up(3, 2, *(["--mesh"] if has_mesh else []))
        cluster.load("demo-web-1")
        for host in cluster.hosts:
            debian_image.import_debian_image(cluster, host)
        bench = _Bench(cluster, work)
        stack.callback(bench.keep_logs)
        bench.deploy()
        figures = Figures(mesh=has_mesh)
        for part in parts:
            figures[part] = PARTS[part](bench)
            print(part, figures[part], file=sys.stderr)
        return figures
