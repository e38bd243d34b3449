"""The only manager keeps its epoch, its nodes and their containers while its daemons pause."""

import os
import signal
import time
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

PAUSE_SECONDS = 20
"""Longer than a lease, and than the 15 s that a node gets while its host responds."""


@pytest.fixture(scope="module")
def pair(images: None) -> Iterator[Cluster]:
    cluster = Cluster(f"sm{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        cluster.load("demo-sleep-1")
        cluster.docker(
            "m1", "service", "create", "-dq", "--name=app", "--replicas=2", "demo/sleep:1"
        )
        cluster.await_running("m1", "app", 2)
        yield cluster
    finally:
        cluster.sandbox("down")


def node_events(cluster: Cluster) -> list[dict[str, str]]:
    found = eventually(lambda: cluster.call("m1", "/shoal/v1/timeline?kind=node"), bool)
    return [entry for entry in found["Entries"] if entry["Action"] in ("lead", "down")]


@pytest.mark.parametrize("paused", ["etcd", "manager", "etcd manager agent"])
def test_pause_changes_no_leader_node_or_container(pair: Cluster, paused: str) -> None:
    events, containers = node_events(pair), pair.containers()
    pids = [pair.pids("m1")[name] for name in paused.split()]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(PAUSE_SECONDS)  # the fault itself
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    name = paused.replace(" ", "-")
    pair.docker(
        "m1", "service", "create", "-dq", f"--name={name}", "--mode=global", "demo/sleep:1"
    )
    pair.await_running("m1", name, 2)
    assert node_events(pair) == events
    assert containers.items() <= pair.containers().items()
