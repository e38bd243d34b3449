"""Measure the Engine API's cluster routes: service creates per second, list latency.

The client is a separate process. A bare aiohttp server sends the same responses in the same
run, alternating with Shoal, so that a busy machine slows down both. `--swarm` adds a real
Docker Swarm, and `--commit` an earlier Shoal. Creates are also compared with a bare server that
writes each body to etcd.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Any

from scripts.benchmarks.host import Host, one_host, sandbox, wait_until
from tests.contract.conftest import running_etcd
from tests.e2e.cluster import Cluster
from tests.e2e.docker_swarm import UNPACKED, docker_swarm
from tests.upgrade.versions import earlier

HERE = Path(__file__).parent
IMAGE = "demo/sleep:1"
ROUNDS = 9
UNSCHEDULABLE = {"Constraints": ["node.labels.nowhere==true"]}
"""Tasks stay pending, so that only the API is measured and no containers."""


def api(
    services: int, tasks: int, seconds: float, commits: Sequence[str], *, with_swarm: bool
) -> dict[str, Any]:
    """Measure lists with 1 and 16 clients, then creates with 1 and 8."""
    with ExitStack() as stack:
        hosts = {"shoal": stack.enter_context(one_host())}
        if with_swarm:
            hosts["swarm"] = stack.enter_context(swarm_host())
        for commit in commits:
            python = stack.enter_context(earlier(commit)).python
            [hosts[commit]] = stack.enter_context(sandbox(1, 0, str(python)))
        sockets = {name: host.socket for name, host in hosts.items()}
        for host in hosts.values():
            _fill(host, services, tasks)
        found: dict[str, Any] = {"services": services, "tasks": tasks}
        for path in ("/services", "/tasks", "/nodes"):
            with _bare_server(hosts["shoal"].ask("GET", path)) as sockets["bare"]:
                for clients in (1, 16):
                    result = _compare(sockets, seconds, clients, "GET", path)
                    found[f"{path[1:]}_{clients}"] = result
        for host in hosts.values():
            host.ask("DELETE", "/services/waiting")
        spec = {
            "Name": "n-NUMBER",
            "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}},
            "Mode": {"Replicated": {"Replicas": 0}},
        }
        created = {"ID": "0" * 25, "Warnings": None}
        with (
            tempfile.TemporaryDirectory(dir="/var/tmp") as on_disk,
            running_etcd(Path(on_disk)),
            _bare_server(created, on_disk) as sockets["bare_etcd"],
            _bare_server(created) as sockets["bare"],
        ):
            for clients in (1, 8):
                result = _compare(
                    sockets, seconds, clients, "POST", "/services/create", json.dumps(spec)
                )
                found[f"create_{clients}"] = result
    return found


@contextmanager
def swarm_host() -> Iterator[Host]:
    """Run the tests' Docker Engine as a Swarm of one host."""
    if not UNPACKED.is_dir():
        raise SystemExit("Docker Engine not found; run ./scripts/install --tests to unpack it")
    cluster = Cluster(f"d{os.getpid() % 100000}")
    try:
        cluster.up(1, 0, "--bare")
        with docker_swarm(cluster) as swarm:
            yield Host(swarm.hosts["m1"])
    finally:
        cluster.sandbox("down")


def _fill(host: Host, services: int, tasks: int) -> None:
    template = {"ContainerSpec": {"Image": IMAGE}, "Placement": UNSCHEDULABLE}
    host.create("waiting", tasks, IMAGE, TaskTemplate=template)
    for number in range(services - 1):
        host.create(f"s{number}", 0, IMAGE)
    wait_until(lambda: len(host.ask("GET", "/tasks")) == tasks, f"{tasks} tasks")


def _compare(
    sockets: Mapping[str, str], seconds: float, clients: int, *asked: str
) -> dict[str, Any]:
    """Return medians of several rounds. A ratio is above 1 if Shoal is slower.

    Ratios are taken within each round, since a machine's speed drifts within seconds.
    """
    rounds = [
        {name: _measure(at, seconds / ROUNDS, clients, *asked) for name, at in sockets.items()}
        for _ in range(ROUNDS)
    ]
    rate, p50 = (
        {name: median(sample[name][figure] for sample in rounds) for name in sockets}
        for figure in ("a_second", "p50_ms")
    )

    def ratio(to: str) -> float:
        if asked[0] == "POST":
            ratios = [sample[to]["a_second"] / sample["shoal"]["a_second"] for sample in rounds]
        else:
            ratios = [sample["shoal"]["p50_ms"] / sample[to]["p50_ms"] for sample in rounds]
        return round(median(ratios), 2)

    return {
        "a_second": round(rate["shoal"], 1),
        "p50_ms": round(p50["shoal"], 3),
        "bare_p50_ms": round(p50["bare"], 3),
        "ratio": ratio("bare"),
        **{f"ratio_to_{to}": ratio(to) for to in sockets if to not in ("shoal", "bare")},
    }


def _measure(socket: str, seconds: float, clients: int, *asked: str) -> dict[str, float]:
    words = [sys.executable, str(HERE / "http_client.py"), socket, str(seconds), str(clients)]
    result = subprocess.run([*words, *asked], check=True, stdout=subprocess.PIPE).stdout
    found: dict[str, float] = json.loads(result)
    return found


@contextmanager
def _bare_server(answer: object, *etcd: str) -> Iterator[str]:
    """Run a bare server with a fixed response, and yield its socket path."""
    with tempfile.TemporaryDirectory() as directory:
        path, data = f"{directory}/socket", Path(directory, "answer")
        data.write_text(json.dumps(answer, separators=(",", ":")) + "\n")
        words = [sys.executable, str(HERE / "bare_http_server.py"), path, str(data), *etcd]
        with subprocess.Popen(words, stdout=subprocess.PIPE) as running:
            assert running.stdout is not None  # noqa: S101 - set by stdout=PIPE
            running.stdout.readline()
            try:
                yield path
            finally:
                running.terminate()
