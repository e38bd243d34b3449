"""`shoal node add --replace` and `shoal cluster recover`, from a laptop and on a manager."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.e2e.test_mesh_membership import await_nodes
from tests.polling import eventually

pytestmark = [pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(900)]


@contextmanager
def running(managers: int, workers: int, *flags: str) -> Iterator[MeshCluster]:
    hosts = MeshCluster(f"l{os.getpid() % 100000}")
    try:
        hosts.up(managers, workers, *flags)
        yield hosts
    finally:
        hosts.sandbox("down")


def labels_of(hosts: MeshCluster, node: str) -> dict[str, str]:
    return json.loads(
        hosts.docker("m1", "node", "inspect", "-f", "{{json .Spec.Labels}}", node)
    )


def await_down(hosts: MeshCluster, node: str) -> None:
    inspect = "node", "inspect", "-f", "{{.Status.State}}", node
    eventually(lambda: hosts.run("m1", *inspect).stdout.strip(), "down".__eq__)


@pytest.mark.slow
def test_reinstalled_host_gets_the_labels_of_its_node() -> None:
    with running(1, 1) as hosts, ssh_hosts(hosts.plan) as laptop:
        assert not hosts.run_shoal("m1", "node", "label", "w1", "disk=ssd").returncode
        hosts.docker("w1", "swarm", "leave")
        await_down(hosts, "w1")
        manager = hosts.hosts["m1"]["docker_host"]
        said = laptop.shoal("-H", manager, "node", "add", "--replace", "root@w1")
        assert "w1 has replaced the lost node w1 as a worker" in said
        await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready")
        assert labels_of(hosts, "w1") == {"disk": "ssd"}


def test_manager_that_is_left_recovers_the_quorum() -> None:
    with running(2, 0) as hosts:
        hosts.sandbox("kill", "m2")
        done = hosts.run_shoal("m1", "cluster", "recover", "--yes")
        assert "shoal node add --manager --replace m2" in done.stdout, done.stderr
        await_nodes(hosts, "m1", "m1 Ready manager", "m2 Down")


@pytest.mark.slow
def test_lost_managers_are_replaced() -> None:
    managers = "m1 Ready manager", "m2 Ready manager"
    with running(3, 1, "--mesh") as hosts:
        hosts.docker("m3", "volume", "create", "orders")
        hosts.docker("m1", "node", "update", "--label-add=disk=ssd", "m3")
        hosts.docker("w1", "swarm", "leave")
        eventually(
            lambda: hosts.run("m1", "node", "rm", "w1").returncode, lambda code: not code
        )
        hosts.sandbox("kill", "m3")
        shutil.rmtree(hosts.plan.host("m3").state)
        hosts.sandbox("start", "m3")
        await_down(hosts, "m3")
        with ssh_hosts(hosts.plan) as laptop:
            laptop.shoal("cluster", "connect", "m1")
            assert "only a node that is down" in laptop.refused(
                "node", "add", "--replace=m2", "w1"
            )
            assert "shoal node add --replace m3" in laptop.refused("node", "add", "m3")
            said = laptop.shoal("node", "add", "--replace", "m3")
            assert "`shoal app restore --lost`" in said
            await_nodes(hosts, "m1", *managers, "m3 Ready manager")
            assert "already a manager" in laptop.shoal("node", "add", "--replace", "m3")

            hosts.sandbox("kill", "m3")
            await_down(hosts, "m3")
            laptop.shoal("node", "add", "w1")  # as if a replacement had been interrupted
            laptop.shoal("node", "add", "--replace", "m3", "w1")
        await_nodes(hosts, "m1", *managers, "w1 Ready manager")
        assert labels_of(hosts, "w1") == {"disk": "ssd"}


@pytest.mark.slow
def test_newest_of_two_survivors_recovers_after_a_boot() -> None:
    with running(5, 0, "--mesh") as hosts:
        assert "has a quorum" in hosts.run_shoal("m1", "cluster", "recover", "-y").stderr
        hosts.sandbox("kill", "m1")
        create = "config", "create", "late", "-"
        eventually(lambda: hosts.run("m2", *create, stdin="x"), lambda d: "late" in d.stderr)
        hosts.on_all("kill", ["m2", "m3", "m4", "m5"])
        hosts.on_all("start", ["m1", "m2"])
        said = eventually(lambda: hosts.run("m1", "node", "ls").stderr, lambda t: "m2" not in t)
        assert "no quorum" in said
        assert f"m3 (tried {hosts.plan.host('m3').address}:" in said
        for command in (("status",), ("cluster", "status")):
            assert "no quorum" in hosts.run_shoal("m1", *command).stderr
        assert "m2 has the newest" in hosts.run_shoal("m1", "cluster", "recover", "-y").stderr

        with ssh_hosts(hosts.plan, ["m1", "m2"]) as laptop:
            assert "add --yes" in laptop.refused("cluster", "recover", "m1", "m2")
            laptop.shoal("cluster", "recover", "m1", "m2", "--yes")
        await_nodes(
            hosts, "m2", "m1 Ready", "m2 Ready manager", "m3 Down", "m4 Down", "m5 Down"
        )
        assert "late" in hosts.docker("m2", "config", "ls")
        hosts.sandbox("start", "m3")
        await_nodes(
            hosts, "m2", "m1 Ready", "m2 Ready manager", "m3 Ready", "m4 Down", "m5 Down"
        )
