"""`shoal sandbox reboot`: tasks move first, and visitors of other nodes notice nothing."""

import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.load import Load
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]
CREATE = ("service", "create", "-d", "--no-resolve-image", "--update-order=start-first")


@contextmanager
def own_cluster(managers: int, workers: int) -> Iterator[Cluster]:
    cluster = Cluster(f"sd{os.getpid() % 100000}")
    try:
        cluster.up(managers, workers)
        cluster.load("demo-web-1")
        yield cluster
    finally:
        cluster.sandbox("down")


def node_of(cluster: Cluster, host: str, service: str) -> str:
    cluster.await_running(host, service, 1)
    return next(node for node, state in cluster.tasks(host, service) if state == "Running")


def visit(address: str) -> str:
    """Return the status of a request through the ingress."""
    curl = ("curl", "-sk", "-m5", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}")
    words = [*curl, "--connect-to", f"::{address}:", "https://site.test"]
    return subprocess.run(words, capture_output=True, text=True, check=False).stdout


@pytest.mark.usefixtures("images")
def test_reboot_moves_a_task_first_and_fails_no_request() -> None:
    with own_cluster(1, 1) as cluster:
        cluster.docker("m1", "node", "update", "--availability=pause", "m1")
        cluster.docker("m1", *CREATE, "--name=web", "-p", "8080:80", "demo/web:1")
        assert node_of(cluster, "m1", "web") == "w1"
        cluster.docker("m1", "node", "update", "--availability=active", "m1")
        eventually(lambda: cluster.get("m1", 8080), bool)
        boot = cluster.boot_id("w1")

        with Load(cluster.hosts["m1"]["address"], 8080, pause=0.05) as load:
            cluster.reboot("w1")
            load.await_answers(10)

        assert load.failures == {}
        assert node_of(cluster, "m1", "web") == "m1"
        assert cluster.boot_id("w1") != boot


@pytest.mark.slow
@pytest.mark.usefixtures("images")
def test_leader_hands_over_and_its_staying_tasks_leave_rotation() -> None:
    """w1 has no Traefik, so it passes its visitors on, also to the leader's."""
    with own_cluster(3, 1) as cluster:
        leader = cluster.leader("m1")
        other = next(host for host in ("m1", "m2") if host != leader)
        for host in (leader, other):
            cluster.docker(other, "node", "update", "--label-add", "edge=true", host)
        site = ("--mode=global", "--label=shoal.ingress.host=site.test", "-p", "8080:80")
        cluster.docker(other, *CREATE, "--name=site", *site, "demo/web:1")
        cluster.await_running(other, "site", 4)
        ingress = ("ingress", "-H", cluster.hosts[other]["docker_host"], "on")
        flags = ("--node-label=edge=true", "--traefik", str(tool("traefik")))
        subprocess.run([*cluster.shoal, *ingress, *flags], check=True)
        address = cluster.hosts["w1"]["address"]
        eventually(lambda: {visit(address) for _ in range(6)}, lambda seen: seen == {"200"})

        with Load(address, 8080, pause=0.1) as load, ThreadPoolExecutor() as pool:
            rebooted, statuses = pool.submit(cluster.reboot, leader), set()
            while not rebooted.done():
                statuses.add(visit(address))
            rebooted.result()
            cluster.await_running(other, "site", 4)

        assert (statuses, load.failures) == ({"200"}, {})
        assert "the managers have released this node" in cluster.log(leader)
        assert cluster.leader(other) != leader
