"""The only manager returns to a snapshot of its disk."""

import os
import re
import shutil
import signal
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import build_images
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.test_damaged_store import await_status, damage, said, state
from tests.e2e.test_lost_hosts import running
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(900)]


def tasks_on_worker(hosts: MeshCluster) -> list[str]:
    return hosts.docker("w1", "ps", "-q", "--filter=name=later").split()


def write_labels(hosts: MeshCluster, count: int) -> None:
    for number in range(count):
        hosts.docker("m1", "node", "update", f"--label-add=n={number}", "m1")


def return_to_snapshot(hosts: MeshCluster, snapshot: Path, *, worker_calls_late: bool) -> None:
    """Revert m1 to before a deploy on w1, and let its revision catch up. The task must stay."""
    store = hosts.etcd_directory("m1")

    def restore(_: Path) -> None:
        shutil.rmtree(store)
        shutil.move(snapshot, store)

    hosts.load("busybox-latest")
    damage(hosts, "m1", lambda _: shutil.copytree(store, snapshot))
    await_status(hosts, "m1", "No problems.")
    write_labels(hosts, 40)
    on_worker = ("--no-resolve-image", "--name=later", "--constraint=node.role==worker")
    hosts.docker("m1", "service", "create", "-d", *on_worker, "busybox:latest", "sleep", "1d")
    containers = eventually(partial(tasks_on_worker, hosts), bool)
    agent = hosts.pids("w1")["agent"]
    if worker_calls_late:
        os.kill(agent, signal.SIGSTOP)
    damage(hosts, "m1", restore)
    eventually(lambda: hosts.run("m1", "node", "ls").returncode == 0, bool)
    write_labels(hosts, 100)
    if worker_calls_late:
        hosts.sandbox("kill", "w1", "agent")
    eventually(partial(said, hosts, "m1", "status"), re.compile("cannot connect: .*w1").search)
    assert tasks_on_worker(hosts) == containers


def force_new_cluster(hosts: MeshCluster) -> None:
    force = ("cluster", "recover", "--force-new-cluster")
    assert "add --yes" in said(hosts, "m1", *force)
    done = hosts.run_shoal("m1", *force, "--yes")
    assert done.returncode == 0, done.stderr
    await_status(hosts, "m1", "No problems.")
    eventually(lambda: not tasks_on_worker(hosts), bool)
    assert "nothing to recover" in said(hosts, "m1", *force, "--yes")


@pytest.mark.parametrize("worker_calls_late", [False, True])
def test_worker_is_refused_with_advice_until_a_new_cluster_is_forced(
    tmp_path: Path, worker_calls_late: bool
) -> None:
    build_images()
    with running(1, 1) as hosts:
        return_to_snapshot(hosts, tmp_path / "etcd", worker_calls_late=worker_calls_late)
        for host in ("m1", "w1"):
            status = await_status(hosts, host, "--force-new-cluster")
            recover = said(hosts, host, "cluster", "recover", "--yes")
            paths = (f"--state={state(hosts, host)}", f"--run={hosts.run_directory(host)}")
            doctor = hosts.on(host, *hosts.shoal, "doctor", *paths).stdout
            for text in (status, recover, doctor):
                for words in ("VM snapshot", "--force-new-cluster", "is then lost"):
                    assert words in text
                assert "shoal node rm" not in text
        force_new_cluster(hosts)
