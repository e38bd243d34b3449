"""The guide's HAProxy in front of a sandbox, through a drain, and a tunnel on a node."""

import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from shoal.model.ingress.delivery import HEALTH_PATH
from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.servers.haproxy import FORGED, haproxy
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(400)]

VISITOR = "127.0.9.7"
CURL = ("curl", "-sk", "-m", "10", "--noproxy", "*", "-w", "%{http_code}")
SERVER = (
    "mkdir -p /tmp/w/cgi-bin; cd /tmp/w/cgi-bin;"
    " printf '#!/bin/sh\\necho; echo $HTTP_X_FORWARDED_FOR $HTTP_X_FORWARDED_PROTO\\n' >who;"
    " chmod +x who; exec busybox httpd -f -p 80 -h /tmp/w"
)


@pytest.fixture(scope="module")
def nodes(images: None) -> Iterator[Cluster]:
    found = Cluster(f"p{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("busybox-latest")
        found.docker(
            *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "site"),
            *("--constraint=node.role==manager", "--label=shoal.ingress.host=site.test:80"),
            *("busybox:latest", "sh", "-c", SERVER),
        )
        ingress(found, "on", "--traefik", str(tool("traefik")))
        yield found
    finally:
        found.sandbox("down")


def output_of(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def ingress(nodes: Cluster, *words: str) -> str:
    return output_of(*nodes.shoal, "ingress", "-H", nodes.hosts["m1"]["docker_host"], *words)


def health(nodes: Cluster, host: str) -> str:
    return output_of(*CURL, f"http://{nodes.hosts[host]['address']}{HEALTH_PATH}")


def set_availability(nodes: Cluster, availability: str, answer: str) -> None:
    nodes.docker("m1", "node", "update", "--availability", availability, "w1")
    eventually(partial(health, nodes, "w1"), answer.__eq__)


def await_logged(log: Path, text: str) -> None:
    eventually(log.read_text, lambda seen: text in seen)


@pytest.mark.parametrize("mode", ["tcp", "http"])
def test_balancer_keeps_visitors_address_and_leaves_a_drained_node(
    nodes: Cluster, tmp_path: Path, mode: str
) -> None:
    balancer, flags = nodes.machine_address, ["--proxy-protocol", "--trusted-proxy"]
    used, unused = flags if mode == "tcp" else reversed(flags)
    assert f"{used} {balancer}/32\n" in ingress(nodes, "on", used, balancer, unused, "")
    set_availability(nodes, "active", "OK200")
    addresses = (nodes.hosts[name]["address"] for name in ("w1", "m1"))
    servers = dict(zip(("192.0.2.101", "192.0.2.102"), addresses, strict=True))
    expected = f"{VISITOR} https\n200" if mode == "tcp" else f"{VISITOR}, {balancer} https\n200"
    with haproxy(tmp_path, mode, servers, balancer) as ports:
        visit = partial(
            output_of,
            *(*CURL, "--interface", VISITOR, "--connect-to", f"::127.0.0.1:{ports['https']}"),
            *(f"-H{name}: {value}" for name, value in FORGED.items()),
            "https://site.test/cgi-bin/who",
        )
        eventually(lambda: {visit() for _ in range(4)}, {expected}.__eq__)
        set_availability(nodes, "drain", "Service Unavailable503")
        eventually(lambda: nodes.containers_on("w1", "shoal-ingress"), lambda left: not left)
        assert health(nodes, "w1").endswith("503")
        assert health(nodes, "m1") == "OK200"
        await_logged(
            tmp_path / "haproxy.log", f"{'https' if mode == 'tcp' else 'web'}/w1 is DOWN"
        )
        assert {visit() for _ in range(4)} == {expected}
    drained = output_of(
        *(*CURL, "--connect-to", f"::{nodes.hosts['w1']['address']}:"),
        *("-HX-Forwarded-For: 203.0.113.66", "https://site.test/cgi-bin/who"),
    )
    assert drained.endswith(" https\n200")
    assert "203.0.113.66" not in drained


def test_tunnel_on_a_node_is_trusted_at_the_nodes_address(nodes: Cluster) -> None:
    own = nodes.hosts["m1"]["address"]
    assert "Warning: the trusted ranges contain m1" in ingress(
        nodes, "on", "--trusted-proxy", own
    )
    inside = (*nodes.shoal, "sandbox", "exec", "--name", nodes.name, "m1", "--", *CURL)
    headers = (
        "-HHost: site.test",
        "-HX-Forwarded-For: 203.0.113.7",
        "-HX-Forwarded-Proto: https",
    )
    eventually(
        partial(output_of, *inside, *headers, f"http://{own}/cgi-bin/who"),
        f"203.0.113.7, {own} https\n200".__eq__,
    )
    assert output_of(*inside, *headers, "http://127.0.0.1/cgi-bin/who").endswith("301")
    assert output_of(*CURL, *headers, f"http://{own}/cgi-bin/who").endswith("301")
    for local in ("127.0.0.1", "[::1]"):
        assert output_of(*inside, f"http://{local}{HEALTH_PATH}") == "OK200"
