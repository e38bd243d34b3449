"""Hosts that come back online with expired certificates or a new IP address."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

HOSTS = ("m1", "m2", "w1")
PAST = "-120d"  # certificates are valid for 90 days


def shoal_in_the_past(directory: Path) -> Path:
    program = directory / "shoal"
    shoal = Path(sys.executable).with_name("shoal")
    program.write_text(f'#!/bin/sh\nexec faketime -f {PAST} {shoal} "$@"\n')
    program.chmod(0o755)
    return program


@pytest.fixture
def old(images: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Two managers and a worker whose clocks are set four months back."""
    found = Cluster(f"o{os.getpid() % 100000}")
    try:
        with monkeypatch.context() as then:
            then.setenv("SHOAL_SANDBOX_PROGRAM", str(shoal_in_the_past(tmp_path)))
            found.up(2, 1)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


def await_ready(cluster: Cluster) -> None:
    form = "{{.Hostname}} {{.Status}}"
    eventually(
        lambda: cluster.docker("m1", "node", "ls", "--format", form, check=False).splitlines(),
        lambda rows: sorted(row.strip() for row in rows) == [f"{h} Ready" for h in HOSTS],
        60,
    )


def await_address(cluster: Cluster, host: str) -> None:
    address = cluster.hosts[host]["address"]
    inspect = ("node", "inspect", "-f", "{{.Status.Addr}} {{.ManagerStatus.Addr}}", host)
    eventually(
        lambda: cluster.docker("m2", *inspect, check=False).strip(),
        lambda said: said == f"{address} {address}:2377",
    )


def move(cluster: Cluster, host: str, last: int) -> None:
    """Change the IP address of a host whose daemons are down, as DHCP would."""
    before = cluster.hosts[host]["address"]
    now = f"{before.rpartition('.')[0]}.{last}"
    for change in (("del", before), ("add", now)):
        ip = ["ip", "-n", cluster.hosts[host]["netns"], "address", change[0], f"{change[1]}/24"]
        subprocess.run([*ip, "dev", "eth0"], check=True)
    cluster.hosts[host]["address"] = now


def test_cluster_recovers_from_expired_certificates_and_new_ips(old: Cluster) -> None:
    old.docker("m1", "service", "create", "-d", "--name", "web", "--replicas", "3", "busybox",
               "sleep", "100000")  # fmt: skip
    old.await_running("m1", "web", 3)
    for host in HOSTS:
        old.sandbox("kill", host)
    for host in HOSTS:
        old.sandbox("start", host)
    await_ready(old)
    old.await_running("m1", "web", 3)
    # Both managers change their IP address, so every node's list of managers is stale.
    before = old.containers_of("web")
    for number, host in enumerate(("m1", "m2")):
        old.sandbox("kill", host, "daemons")
        move(old, host, 70 + number)
        old.sandbox("start", host)
        await_address(old, host)  # if both move before that, neither finds the other
        await_ready(old)
    old.await_running("m1", "web", 3)
    assert before.keys() <= old.containers_of("web").keys(), "nothing was moved or restarted"
