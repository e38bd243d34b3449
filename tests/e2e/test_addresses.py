"""Tests for an existing LAN whose subnet lies within the cluster's address pool."""

import os
import subprocess
from collections.abc import Iterator
from ipaddress import ip_network

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

HOSTS = ("m1", "w1")
LAN = "10.129.7.0/24"


@pytest.fixture
def on_a_lan(images: None) -> Iterator[Cluster]:
    """Yield two standalone hosts connected by a second, private network."""
    found = Cluster(f"a{os.getpid() % 100000}")
    try:
        found.up(1, 1, "--bare")
        first, second = (found.hosts[host]["netns"] for host in HOSTS)
        ip(first, "link", "add", "lan", "type", "veth", "peer", "name", "lan", "netns", second)
        for number, netns in enumerate((first, second), 1):
            ip(netns, "address", "add", f"10.129.7.{number}/24", "dev", "lan")
            ip(netns, "link", "set", "lan", "up")
        yield found
    finally:
        found.sandbox("down")


def ip(netns: str, *words: str) -> None:
    subprocess.run(["ip", "-n", netns, *words], check=True, timeout=10)


def subnet_of(cluster: Cluster, host: str) -> str:
    """Return the host's container subnet, or an empty string."""
    form = "{{range .IPAM.Config}}{{.Subnet}}{{end}}"
    return cluster.docker(
        host, "network", "inspect", "-f", form, "docker_gwbridge", check=False
    )


def message(cluster: Cluster) -> str:
    return cluster.docker("m1", "node", "inspect", "-f", "{{.Status.Message}}", "w1")


def test_container_subnets_avoid_existing_lan(on_a_lan: Cluster) -> None:
    cluster = on_a_lan
    address = cluster.hosts["m1"]["address"]
    cluster.docker("m1", "swarm", "init", "--advertise-addr", address)
    token = cluster.docker("m1", "swarm", "join-token", "-q", "worker")
    cluster.docker("w1", "swarm", "join", "--token", token, f"{address}:2377")
    cluster.docker("m1", "network", "create", "-d", "overlay", "--subnet", "10.155.7.0/24", "x")
    cluster.docker("m1", "network", "rm", "x")
    # the subnet that earlier versions used
    cluster.docker("m1", "network", "rm", "ingress", stdin="y\n")
    pool = ("--ingress", "--subnet", "10.128.0.0/9")
    cluster.docker("m1", "network", "create", "-d", "overlay", *pool, "ingress")
    for host in HOSTS:
        subnet = eventually(
            lambda: subnet_of(cluster, host),  # noqa: B023 - called at once
            lambda text: text.strip().startswith("10.129."),
        ).strip()
        assert not ip_network(subnet).overlaps(ip_network(LAN)), subnet
    cluster.load("busybox-latest")
    command = ("busybox", "sleep", "600")
    cluster.docker(
        "m1", "service", "create", "-d", "--mode", "global", "--name", "all", *command
    )
    cluster.await_running("m1", "all", 2)
    for host, machine in zip(HOSTS, ("10.129.7.2", "10.129.7.1"), strict=True):
        container = container_of(cluster, host, "all")
        cluster.docker(host, "exec", container, "ping", "-c1", "-W2", machine)
    assert message(cluster) == ""
    ip(cluster.hosts["w1"]["netns"], "address", "add", "10.129.0.9/26", "dev", "lan")
    said = eventually(lambda: message(cluster), lambda text: text != "")
    assert said.startswith(
        "10.129.0.0/26, which this host has a route to, overlaps 10.129.0.0/22"
    )
    assert "10.129.0.0/26" in cluster.docker("w1", "info", check=False)
