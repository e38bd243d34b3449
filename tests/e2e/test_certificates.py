"""Certificates from all three sources, served by the real Traefik on two hosts.

This file has its own cluster, because it creates an ACME account and turns on autolock.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from manager.ca.authority import IngressAuthority
from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import new_key_pem
from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.servers.acme_server import ORDERS, Pebble
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]

NAME, LOCAL = "shop.example.com", "shop.localhost"


@pytest.fixture
def pair(images: None) -> Iterator[Cluster]:
    found = Cluster(f"tls{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("demo-web-1")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def pebble(pair: Cluster, tmp_path: Path) -> Iterator[Pebble]:
    """An ACME server on the machine, which resolves all domains to the worker."""
    worker = pair.hosts["w1"]["address"]
    with closing(Pebble(tmp_path, f"{worker.rpartition('.')[0]}.1", worker, 80)) as found:
        found.start()
        yield found


def ingress(cluster: Cluster, *words: str, stdin: str = "") -> str:
    command = [*cluster.shoal, "ingress", "-H", cluster.hosts["m1"]["docker_host"], *words]
    return subprocess.check_output(command, cwd=ROOT, input=stdin, text=True)


def await_served(cluster: Cluster, name: str, root: str) -> None:
    """Wait until both hosts serve the name to a client that trusts only this root."""
    for host in cluster.hosts.values():
        command = ["curl", "-sS", "-m", "30", "--noproxy", "*", "--cacert", "/dev/stdin"]
        command += ["--connect-to", f"::{host['address']}:", f"https://{name}"]
        ask = partial(subprocess.run, command, input=root, capture_output=True, text=True)
        eventually(ask, lambda done: "demo/web" in done.stdout, seconds=120, pause=0.3)


def close_own_port_80(cluster: Cluster, host: str) -> None:
    """Reject the host's connections to its own port 80, inside its namespace."""
    rule = f"ip daddr {cluster.hosts[host]['address']} tcp dport 80 reject with tcp reset"
    chain = f"chain output {{ type filter hook output priority raw; {rule}; }}"
    command = ["ip", "netns", "exec", cluster.hosts[host]["netns"], "nft", "-f", "-"]
    subprocess.run(command, input=f"table ip closed {{\n{chain}\n}}\n", text=True, check=True)


def test_each_source_is_served_and_survives_a_locked_manager(
    pair: Cluster, pebble: Pebble, pytestconfig: pytest.Config
) -> None:
    """Only the long form locks the manager."""
    pair.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "shop"),
        *("--label", f"shoal.ingress.host={NAME},{LOCAL}", "demo/web:1"),
    )
    close_own_port_80(pair, "m1")  # the domain points only to w1
    authority = ("--acme-directory", pebble.directory, "--acme-ca", str(pebble.ca_file))
    ingress(pair, "on", "--traefik", str(tool("traefik")), *authority)
    await_served(pair, LOCAL, ingress(pair, "ca"))
    await_served(pair, NAME, pebble.root())
    rows = [line.split()[:3] for line in ingress(pair, "certificates").splitlines()[1:]]
    assert rows == [[NAME, "ready", "acme"], [LOCAL, "ready", "cluster"]]

    now, key = SystemClock().now(), new_key_pem()
    own = IngressAuthority.create(now)
    pem = key + own.sign(key, ["*.example.com"], [], now)
    ingress(pair, "certificates", "add", "-", stdin=pem.decode())
    await_served(pair, NAME, own.roots_pem.decode())
    states = [pair.run_directory(host).with_name("state") for host in pair.hosts]
    search = [
        "grep",
        "-rlsF",
        "-D",
        "skip",
        "-e",
        key.decode().splitlines()[2],
        *map(str, states),
    ]
    assert not subprocess.run(search, capture_output=True, check=False).stdout
    if not pytestconfig.getoption("full"):
        return

    pair.docker("m1", "swarm", "update", "--autolock=true")
    unlock_key = pair.docker("m1", "swarm", "unlock-key", "-q")
    eventually((states[0] / "manager/data.key").exists, lambda there: not there)
    pair.sandbox("kill", "m1")
    pair.sandbox("start", "m1")
    unlock = partial(pair.run, "m1", "swarm", "unlock", stdin=f"{unlock_key}\n")
    eventually(unlock, lambda done: done.returncode == 0)
    eventually(lambda: pair.call("m1", "/shoal/v1/ingress/certificates"), bool)
    ingress(pair, "certificates", "rm", "*.example.com")
    await_served(pair, NAME, pebble.root())
    assert pebble.count(ORDERS) == 1
