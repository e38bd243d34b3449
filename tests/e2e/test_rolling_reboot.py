"""`shoal node reboot` and `shoal node drain --wait` on real daemons."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.file_locks import held_lock
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

HOSTS = ("w1", "m1")


@pytest.fixture(scope="module")
def pair(images: None) -> Iterator[Cluster]:
    """One manager and one worker, with a start-first service on the worker."""
    cluster = Cluster(f"reboot{os.getpid() % 10000}")
    try:
        cluster.up(1, 1)
        cluster.load("demo-web-1")
        cluster.docker("m1", "node", "update", "--availability", "pause", "m1")
        cluster.docker("m1", "service", "create", "-d", "--name", "web", "--no-resolve-image",
                       "--update-order", "start-first", "--stop-signal", "KILL",
                       "-p", "8080:80", "demo/web:1")  # fmt: skip
        cluster.await_running("m1", "web", 1)
        cluster.docker("m1", "node", "update", "--availability", "active", "m1")
        yield cluster
    finally:
        cluster.sandbox("down")


def test_reboot_moves_the_task_of_a_worker_and_waits_for_its_return(pair: Cluster) -> None:
    boot = pair.boot_id("w1")
    assert "Rebooted 1 node." in shoal(pair, "m1", "node", "reboot", "w1")
    assert (pair.boot_id("w1") != boot, pair.node_state("m1", "w1").lower()) == (True, "ready")
    assert pair.containers_on("m1", "web")


@pytest.mark.slow
def test_reboot_takes_the_worker_and_then_the_only_manager(pair: Cluster) -> None:
    boots = [pair.boot_id(host) for host in HOSTS]
    said = shoal(pair, "m1", "node", "reboot", "--all")
    assert (
        said.index("w1: is back") < said.index("m1: is back") < said.index("Rebooted 2 nodes.")
    )
    assert not {*boots} & {pair.boot_id(host) for host in HOSTS}
    assert pair.running("m1", "web") == 1
    assert "REBOOT" not in shoal(pair, "m1", "node", "ls")


@pytest.mark.slow
def test_node_is_not_rebooted_while_dpkg_runs(pair: Cluster) -> None:
    boot, status = pair.boot_id("w1"), partial(shoal, pair, "m1", "node", "reboot", "--status")
    with ThreadPoolExecutor(1) as pool:
        with held_lock(pair.run_directory("w1") / "lock-frontend") as pid:
            reboot = pool.submit(shoal, pair, "m1", "node", "reboot", "w1")
            eventually(status, lambda said: f"(process {pid}), which holds dpkg's" in said)
            assert "reboot queued" in shoal(pair, "m1", "node", "ls")
            assert pair.boot_id("w1") == boot
        assert "Rebooted 1 node." in reboot.result()


@pytest.mark.slow
def test_needed_reboots_only_the_host_with_a_marker(pair: Cluster) -> None:
    worker, manager = map(pair.boot_id, HOSTS)
    (pair.run_directory("w1") / "reboot-required").touch()
    eventually(lambda: shoal(pair, "m1", "node", "ls"), lambda said: "reboot needed" in said)
    assert "Rebooted 1 node." in shoal(pair, "m1", "node", "reboot", "--needed")
    assert (pair.boot_id("w1") != worker, pair.boot_id("m1")) == (True, manager)
    assert "No node needs a reboot." in shoal(pair, "m1", "node", "reboot", "--needed")


@pytest.mark.slow
def test_drain_returns_once_the_task_runs_on_the_other_node(pair: Cluster) -> None:
    (source,) = (host for host in HOSTS if pair.containers_on(host, "web"))
    (target,) = {*HOSTS} - {source}
    shoal(pair, "m1", "node", "drain", "--wait", source)
    assert pair.containers_on(target, "web")
    assert not pair.containers_on(source, "web")
    said = shoal(pair, "m1", "node", "drain", "--wait", target, status=1)
    assert "web: no suitable node" in said
