"""Restart Shoal on every node, as an upgrade does, while its daemons are starved.

Each node's supervisor, agent, manager and etcd, with the programs that they start, share a
quota of processor time. A site looks up its database's name and connects to it for each
request. Each node's ingress gets 5 HTTPS requests a second, on new connections and with a
timeout of 3 s. The nodes restart one at a time, managers first. The target is that no task
moves and no request fails.

Failed and slow requests are listed, and the hosts' logs are kept in build/restart.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from scripts.benchmarks.load.visitor import Visitor, visiting
from shoal.cli.sandbox.boot import PROGRAM_VARIABLE
from shoal.common.clock import SystemClock
from tests.damage.cpu_quota import cpu_quota, write_limited_program
from tests.e2e.cluster import ROOT, Cluster, build_images
from tests.polling import eventually

_DOMAIN = "shop.test"
_LOGS = ROOT / "build" / "restart"
_RATE, _TIMEOUT_SECONDS = 5.0, 3.0
_WAIT_SECONDS = 600
_AFTER_SECONDS = 45
"""Longer than the leader needs to give up a silent node."""
_SLOW_SECONDS = 1.0
_PAGE = """#!/bin/sh
if page=$(wget -qO- http://db/); then printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "$page"
else printf 'Status: 502 No database\\r\\n\\r\\n'; fi
"""


def restart(
    share: float, managers: int, workers: int, containers: int, *, mesh: bool = False
) -> dict[str, Any]:
    build_images()
    with _cluster(managers, workers, ["--mesh"] if mesh else []) as (cluster, work):
        _deploy(cluster, work, containers)
        before = cluster.containers()
        tasks = _tasks(cluster)
        with ExitStack() as measured:
            measured.callback(_keep_logs, cluster)
            for host in cluster.hosts:
                measured.enter_context(cpu_quota(cluster.name, host, share))
            visitors = {
                host: measured.enter_context(
                    visiting(told["address"], _DOMAIN, _RATE, _TIMEOUT_SECONDS)
                )
                for host, told in cluster.hosts.items()
            }
            seconds = {host: _restart_node(cluster, host) for host in cluster.hosts}
            time.sleep(_AFTER_SECONDS)
        visits = [visit for visitor in visitors.values() for visit in visitor.visits]
        _list_bad_requests(visitors)
        return {
            "share": share,
            "containers": len(before),
            "restart_s": seconds,
            "moved_tasks": len(tasks - _tasks(cluster)),
            "restarted_containers": len(before.items() - cluster.containers().items()),
            "requests": len(visits),
            "failed_requests": sum(bool(visit.failure) for visit in visits),
            "visitors": {host: visitor.summary() for host, visitor in visitors.items()},
            "load": round(os.getloadavg()[1], 1),
        }


@contextmanager
def _cluster(managers: int, workers: int, flags: list[str]) -> Iterator[tuple[Cluster, Path]]:
    cluster = Cluster(f"r{os.getpid() % 100000}")
    with TemporaryDirectory(prefix="restart") as directory:
        program = write_limited_program(cluster.name, Path(directory))
        with patch.dict(os.environ, {PROGRAM_VARIABLE: str(program)}):
            try:
                cluster.up(managers, workers, *flags)
                cluster.load("busybox-latest")
                yield cluster, Path(directory)
            finally:
                cluster.sandbox("down")


def _deploy(cluster: Cluster, work: Path, containers: int) -> None:
    """Deploy the site, its database, and idle tasks that bring the app to `containers`."""

    def service(script: str, **keys: Any) -> dict[str, Any]:
        command = ["sh", "-c", script.replace("$", "$$")]
        return {"image": "busybox", "pull_policy": "never", "command": command, **keys}

    write_page = f"cat >/www/cgi-bin/index.cgi <<'END'\n{_PAGE}END\nchmod +x /www/cgi-bin/*"
    serve = "exec httpd -f -h /www"
    services = {
        "web": service(f"mkdir -p /www/cgi-bin; {write_page}; {serve}", expose=[80]),
        "db": service(f"echo row >/www/index.html; {serve}", volumes=["data:/www"]),
        "idle": service("exec sleep 86400", deploy={"replicas": containers - 2}),
    }
    services["web"]["x-shoal-domain"] = f"{_DOMAIN}:80"
    (file := work / "compose.json").write_text(
        json.dumps({"services": services, "volumes": {"data": {}}})
    )
    subprocess.run(
        [*cluster.shoal, "deploy", "-f", str(file), "-p", "shop"],
        env=os.environ | {"DOCKER_HOST": cluster.hosts["m1"]["docker_host"]},
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        timeout=_WAIT_SECONDS,
        check=True,
    )
    for told in cluster.hosts.values():
        with visiting(told["address"], _DOMAIN, _RATE, _TIMEOUT_SECONDS) as visitor:
            eventually(lambda: visitor.first_success_after(0), seconds=120)


def _restart_node(cluster: Cluster, host: str) -> float:
    """Return the seconds until the node serves again."""
    began = time.monotonic()
    print(f"{_wall_time(began)} restarting {host}", file=sys.stderr)
    cluster.sandbox("stop", host)
    cluster.sandbox("start", host, seconds=_WAIT_SECONDS)
    asked = host if host.startswith("m") else "m1"
    eventually(lambda: cluster.call(asked, "/nodes"), _are_ready, _WAIT_SECONDS, pause=1)
    return round(time.monotonic() - began, 1)


def _are_ready(nodes: list[Any] | None) -> bool:
    return nodes is not None and all(node["Status"]["State"] == "ready" for node in nodes)


def _tasks(cluster: Cluster) -> set[str]:
    tasks = eventually(lambda: cluster.call("m1", "/tasks"))
    return {task["ID"] for task in tasks if task["DesiredState"] == "running"}


def _list_bad_requests(visitors: dict[str, Visitor]) -> None:
    for visit, host in sorted((v, host) for host, at in visitors.items() for v in at.visits):
        if visit.failure or visit.seconds > _SLOW_SECONDS:
            result = visit.failure or f"{visit.seconds:.1f} s"
            print(f"{_wall_time(visit.began)} at {host}: {result}", file=sys.stderr)


def _wall_time(moment: float) -> str:
    """Format a time of `time.monotonic` as the logs do."""
    return f"{SystemClock().now() - timedelta(seconds=time.monotonic() - moment):%T}"


def _keep_logs(cluster: Cluster) -> None:
    _LOGS.mkdir(parents=True, exist_ok=True)
    for host in cluster.hosts:
        (_LOGS / f"{host}.log").write_text(cluster.log(host))
