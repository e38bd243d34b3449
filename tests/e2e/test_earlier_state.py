"""The only manager returns to a snapshot of its disk."""

import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from tests.e2e.cluster import build_images
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.test_damaged_store import await_status, damage, said, state
from tests.e2e.test_lost_hosts import running
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.release, pytest.mark.timeout(600)]


def tasks_on_worker(hosts: MeshCluster) -> list[str]:
    return hosts.docker("w1", "ps", "-q", "--filter=name=later").split()


def write_labels(hosts: MeshCluster, count: int) -> None:
    for number in range(count):
        hosts.docker("m1", "node", "update", f"--label-add=n={number}", "m1")


@pytest.mark.parametrize("has_caught_up", [False, True])
def test_worker_is_refused_with_advice_until_a_new_cluster_is_forced(
    tmp_path: Path, has_caught_up: bool
) -> None:
    def restore(directory: Path) -> None:
        shutil.rmtree(directory)
        shutil.move(tmp_path / "etcd", directory)

    build_images()
    with running(1, 1) as hosts:
        hosts.load("busybox-latest")
        damage(
            hosts,
            "m1",
            lambda _: shutil.copytree(hosts.etcd_directory("m1"), tmp_path / "etcd"),
        )
        await_status(hosts, "m1", "No problems.")
        write_labels(hosts, 40)
        on_worker = ("--no-resolve-image", "--name=later", "--constraint=node.role==worker")
        hosts.docker(
            "m1", "service", "create", "-d", *on_worker, "busybox:latest", "sleep", "1d"
        )
        containers = eventually(lambda: tasks_on_worker(hosts), bool)
        if has_caught_up:
            os.kill(agent := hosts.pids("w1")["agent"], signal.SIGSTOP)
        damage(hosts, "m1", lambda _: restore(hosts.etcd_directory("m1")))
        eventually(lambda: hosts.run("m1", "node", "ls").returncode == 0, bool)
        write_labels(hosts, 120)
        if has_caught_up:
            os.kill(agent, signal.SIGCONT)

        eventually(
            lambda: said(hosts, "m1", "status"),
            lambda text: re.search("cannot connect: .*w1", text),
        )
        for host in ("m1", "w1"):
            status = await_status(hosts, host, "--force-new-cluster")
            recover = said(hosts, host, "cluster", "recover", "--yes")
            directories = (
                f"--state={state(hosts, host)}",
                f"--run={hosts.run_directory(host)}",
            )
            doctor = hosts.on(host, *hosts.shoal, "doctor", *directories).stdout
            for text in (status, recover, doctor):
                for words in ("VM snapshot", "--force-new-cluster", "is then lost"):
                    assert words in text
                assert "shoal node rm" not in text
        assert tasks_on_worker(hosts) == containers

        force = ("cluster", "recover", "--force-new-cluster")
        assert "add --yes" in said(hosts, "m1", *force)
        done = hosts.run_shoal("m1", *force, "--yes")
        assert done.returncode == 0, done.stderr
        await_status(hosts, "m1", "No problems.")
        eventually(lambda: not tasks_on_worker(hosts), bool)
        assert "nothing to recover" in said(hosts, "m1", *force, "--yes")
