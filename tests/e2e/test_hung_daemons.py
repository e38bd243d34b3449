"""A frozen agent or manager is restarted, and each listener outlives a failed `accept`."""

import os
import signal
import socket
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.faults.host_errors import traced
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def single(images: None) -> Iterator[Cluster]:
    cluster = Cluster(f"hd{os.getpid() % 100000}")
    try:
        cluster.up(1, 0)
        cluster.load("demo-sleep-1")
        start_service(cluster, "app")
        yield cluster
    finally:
        cluster.sandbox("down")


def start_service(cluster: Cluster, name: str) -> None:
    eventually(lambda: cluster.run("m1", "node", "ls").returncode == 0, seconds=60, pause=0.5)
    cluster.docker("m1", "service", "create", "-dq", f"--name={name}", "demo/sleep:1")
    cluster.await_running("m1", name, 1, seconds=90)


@pytest.mark.parametrize("daemon", ["agent", "manager"])
def test_frozen_daemon_is_restarted_and_containers_keep_running(single, daemon) -> None:
    before, containers = single.pids("m1"), single.containers()
    os.kill(before[daemon], signal.SIGSTOP)
    after = eventually(
        lambda: single.pids("m1"),
        lambda pids: pids[daemon] not in (None, before[daemon]),
        seconds=120,
        pause=0.5,
    )
    start_service(single, f"after-{daemon}")
    assert single.pids("m1") == before | {daemon: after[daemon]}
    assert containers.items() <= single.containers().items()


@pytest.mark.parametrize("daemon", ["agent", "manager"])
def test_daemon_accepts_again_after_a_time_without_memory(single, daemon) -> None:
    pid = single.pids("m1")[daemon]
    with traced(pid, "accept4", "INJECTED", "--inject=accept4:error=ENOMEM") as failed:
        if daemon == "manager":  # the next agent connects to its gRPC port
            os.kill(single.pids("m1")["agent"], signal.SIGKILL)
        name = "docker.sock" if daemon == "agent" else "manager.sock"
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(single.run_directory("m1") / name))
            listeners = 1 if daemon == "agent" else 2
            eventually(lambda: len({call.split("<")[1] for call in failed()}) >= listeners)
    start_service(single, f"accepted-{daemon}")
    assert single.pids("m1")[daemon] == pid


@pytest.mark.parametrize("daemon", ["agent", "manager"])
def test_daemon_whose_grpc_library_has_lost_a_wake_up_is_restarted(single, daemon) -> None:
    pid, containers = single.pids("m1")[daemon], single.containers()
    inject = ("--inject=write:error=ENOSPC", "--trace-path=anon_inode:[eventfd]")
    with traced(pid, "write", "INJECTED", *inject) as failed:
        eventually(failed, seconds=15)
    eventually(lambda: single.pids("m1")[daemon], lambda new: new not in (None, pid), 90, 0.5)
    start_service(single, f"woken-{daemon}")
    assert containers.items() <= single.containers().items()
