"""Measure how long requests block the manager's and agent's event loops (limit: 50 ms).

Each step is reported with its longest stall in CPU time, and where that was spent; 0 means
under 10 ms. Work that a request triggers, such as scheduling, counts too. Most tasks stay
pending, so that one machine can hold them.
"""

import base64
import json
import os
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from scripts.benchmarks import stall_inputs, stall_nodes
from scripts.benchmarks.load.stall_client import PASSWORD, V1, Client, variables_of
from scripts.benchmarks.tools.host import ROOT, one_host, wait_until
from shoal.cli.sandbox.boot import PROGRAM_VARIABLE
from shoal.common.clock import SystemClock
from shoal.common.linux.process_memory import STARTUP_SECONDS
from shoal.model.api.routes.table import ROUTES
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import registry_on
from tests.e2e.plugins.test_managed import directory as plugin_directory
from tests.tools import tool

BOUND_MS = 50


def _cluster(client: Client) -> Iterator[str]:
    for number in range(200):
        client.create(
            f"s{number}", 10, Labels={"com.docker.stack.namespace": f"a{number % 50}"}
        )
    yield "create 200 services of 10 tasks"
    client.create("many", 1000)
    yield "create a service of 1,000 tasks"
    client.run("docker service update -d --force --update-parallelism 0 many")
    yield "update all of them at once"
    client.run("docker node update --label-add a=b m1")
    yield "change a node"
    client.host.create("running", 5, "demo/sleep:1")
    wait_until(lambda: client.host.running("running") == 5, "all running")
    yield "start 5 containers"


def _apps(client: Client) -> Iterator[str]:
    service = {
        "image": "demo/sleep:1",
        "environment": variables_of(30),
        "deploy": {"replicas": 0},
    }
    text = json.dumps({"services": {f"web{number}": service for number in range(100)}})
    (client.work / "compose.yaml").write_text(text)
    for line in (
        "deploy -p shop --dry-run",
        "deploy -p shop",
    ):
        client.run(f"shoal {line}")
        yield f"{line}, 100 services"
    (client.work / "compose.yaml").write_text(text.replace("some length", "another length"))
    client.run("shoal deploy -p shop")
    client.run("shoal rollback shop")
    yield "change them all, and roll back"
    source = client.host.ask("GET", f"{V1}/apps/shop/source")
    yield "its source"
    client.host.ask("POST", f"{V1}/apps/shop/preview", source)
    yield "its preview"


def _bodies(client: Client) -> Iterator[str]:
    ask = client.host.ask
    client.create("wide", 2, variables=20_000)
    yield "create a service with 800 kB of variables"
    client.run("docker service update -d --force wide")
    yield "update it"
    source = ask("GET", f"{V1}/services/wide/source")
    yield "its source"
    ask("POST", f"{V1}/services/wide/preview", source)
    yield "its preview"
    ports = [{"TargetPort": port, "PublishedPort": port} for port in range(10_000, 11_000)]
    client.create("ports", 0, EndpointSpec={"Ports": ports})
    yield "create a service with 1,000 ports"
    client.run("docker service rm wide ports")
    yield "remove both"
    client.run("docker create --name ports -p 1-65535:1-65535 demo/sleep:1")
    yield "create a container with every port"
    yield client.get("/containers/ports/json")
    yield client.get("/containers/json?all=1")
    client.run("docker rm ports")
    yield "remove it"


def _files(client: Client) -> Iterator[str]:
    client.run(f"docker load -qi {ROOT}/build/images/busybox-latest.tar")
    (context := client.work / "context").mkdir()
    (context / "large").write_bytes(os.urandom(50 << 20))
    for number in range(5000):
        (context / f"file{number}").touch()
    (context / "Dockerfile").write_text("FROM busybox\nCOPY . /files\n")
    for line in (
        "docker build -q -t large context",
        "docker save -o large.tar large",
        "docker load -qi large.tar",
        "docker run --name large large seq 500000",
        "docker logs -t large",
        "docker cp large:/files copied",
        "docker cp copied large:/again",
        "docker diff large",
        "docker commit large",
        "docker service create -q --name talk --mode replicated-job busybox seq 200000",
        "docker service logs talk",
    ):
        client.run(line)
        yield line
    yield client.get("/containers/large/files?path=/files")
    yield client.get(f"{V1}/logs?limit=2000&search=1")


def _buildx(client: Client) -> Iterator[str]:
    client.run(f"docker load -qi {ROOT}/build/images/busybox-latest.tar")
    (context := client.work / "sources").mkdir()
    (context / "large").write_bytes(os.urandom(50 << 20))
    for number in range(10_000):
        (context / f"{'a' * 40}{number}").touch()
    (context / ".dockerignore").write_text("".join(f"**/b*{n}\n" for n in range(200)))
    steps = [f"COPY --exclude={'*a' * 20}b . /files", "RUN seq 300000"]
    steps += [f"RUN echo {number} >/{number}" for number in range(20)]
    (context / "Dockerfile").write_text("\n".join(["FROM busybox", *steps]))
    for line in (
        "build -t built sources",
        "build -o type=oci,dest=built.tar sources",
        "build -o exported --cache-to type=local,dest=cache sources",
        "du",
        "prune -f --filter description~=(.+)+x$",
    ):
        client.run(f"{tool('docker-buildx')} {line}")
        yield f"buildx {line}"


def _registry(client: Client) -> Iterator[str]:
    """Push and pull the image that `_buildx` built, and a plugin."""
    cluster = Cluster("")
    cluster.hosts = {"m1": {"netns": client.host.netns}}
    plugin = Path(plugin_directory(client.work, "plugin"))
    (plugin / "rootfs" / "large").write_bytes(os.urandom(50 << 20))
    with registry_on(cluster, "m1", client.work) as registry:
        for line in (
            f"tag built {registry}/built",
            f"push {registry}/built",
            f"rmi built {registry}/built",
            "builder prune -af",
            f"pull {registry}/built",
            f"plugin create {registry}/plugin plugin",
            f"plugin push {registry}/plugin",
            f"plugin rm {registry}/plugin",
            f"plugin install --grant-all-permissions --alias both {registry}/plugin",
            "volume create -d both plugged",
            "run --name plugged -v plugged:/v --log-driver both busybox seq 100000",
            "logs plugged",
            "rm plugged",
            "volume rm plugged",
            "plugin rm -f both",
        ):
            client.run(f"docker {line}")
            yield f"docker {line}"


def _reads(client: Client) -> Iterator[str]:
    """Request every list route, and those of a service, an app or a node."""
    for route in ROUTES:
        path = route.pattern.replace("/services/{id}", "/services/many").replace(
            "{number}", "1"
        )
        path = path.replace("/nodes/{id}", "/nodes/m1").replace("{app}", "shop")
        if (
            route.method == "GET"
            and "{" not in path
            and not path.endswith(("/state", "/events"))
        ):
            yield client.get(f"{path}?status=1&stdout=1")
    for kind in ("images", "volumes", "networks", "secrets", "configs"):
        yield client.get(f"{V1}/inventory/{kind}")
    yield client.get(f"/events?since=1&until={SystemClock().now().timestamp():.0f}")
    for event in ("drain", "loss"):
        yield client.get(f"{V1}/nodes/m1/forecast?event={event}")
    yield client.get(f"{V1}/audit?limit=10000")
    with closing(client.host.open(f"{V1}/state")) as stream:
        stream.readline()
        yield "open the dashboard's stream"
        client.create("watched", 1000)
        yield "create 1,000 tasks while it is open"
        client.run("docker service rm watched")
        yield "remove them"


def _access(client: Client) -> Iterator[str]:
    client.run("shoal dashboard --no-open")
    yield "switch the dashboard on"
    client.run("shoal access add reader --dir keys")
    client.run("shoal access update reader --password", PASSWORD)
    yield "add a user"
    curl = "curl -sf --noproxy * -o /dev/null --cacert keys/ca.pem --cert keys/cert.pem"
    for path in ("/", "/tasks", "/services"):
        client.run(f"{curl} --key keys/key.pem https://{client.host.address}:2385{path}")
        yield f"GET {path} as a viewer"
    client.run("shoal alerts set --delay 0")
    client.run("shoal alerts add webhook https://127.0.0.1:1/")
    time.sleep(10)
    client.run("shoal alerts rm webhook")
    yield "alert of every service"


def _backup(client: Client) -> Iterator[str]:
    for number in range(160):
        data = base64.b64encode(os.urandom(480_000)).decode()
        client.host.ask("POST", "/configs/create", {"Name": f"c{number}", "Data": data})
    yield "store 100 MB of configs"
    yield client.get("/configs")
    for line in ("shoal backup ./all.backup", "shoal backup verify ./all.backup"):
        client.run(line)
        yield line


PARTS: dict[str, Callable[[Client], Iterator[str]]] = {
    part.__name__.lstrip("_"): part
    for part in (
        *(_cluster, _apps, _bodies, stall_inputs.patterns, stall_inputs.oversized, _files),
        *(_buildx, _registry, _reads, _access, _backup, stall_nodes.nodes),
    )
}


def stalls(parts: Sequence[str]) -> dict[str, Any]:
    """Run these parts in order on one manager, without cleanup between them."""
    steps = []
    with tempfile.TemporaryDirectory() as directory:
        notes, launcher = Path(directory, "stalls"), Path(directory, "launcher")
        probe = shlex.join(
            [sys.executable, "-m", "scripts.benchmarks.tools.stall_probe", str(notes)]
        )
        launcher.write_text(
            f'#!/bin/sh\nPYTHONPATH={shlex.quote(str(ROOT))} exec {probe} "$@"\n'
        )
        launcher.chmod(0o755)
        os.environ[PROGRAM_VARIABLE] = str(launcher)
        with one_host() as host, notes.open("a+") as file:
            client = Client(host, Path(directory))
            time.sleep(2 * STARTUP_SECONDS)
            file.read()
            for step in (step for part in parts for step in PARTS[part](client)):
                client.settle()
                noted = sorted(map(json.loads, file.readlines()), reverse=True) or [[0, "", ""]]
                print(f"{noted[0][0]:5} ms  {step}", file=sys.stderr)
                for ms, daemon, place in noted[:4]:
                    if ms > BOUND_MS * 0.7:
                        print(f"{ms:14} {daemon}: {place}", file=sys.stderr)
                steps.append((step, noted[0][0]))
    return {
        "steps": len(steps),
        "failed": client.failed,
        "longest_ms": max(ms for _, ms in steps),
        "over_the_bound": [(step, ms) for step, ms in steps if ms > BOUND_MS],
    }
