"""Commands that wait succeed although the leader is killed meanwhile."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_deploy import Folder
from tests.polling import eventually

pytestmark = [
    pytest.mark.alone,
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(900),
]

COMPOSE = """
name: followed
services:
  web:
    image: busybox:latest
    command: [sleep, "3600"]
    init: true
    healthcheck: {test: "test -e /ready", start_period: 10m, start_interval: 1s}
    deploy:
      update_config: {monitor: 1s}
      placement: {constraints: [node.role == worker]}
"""
WORKERS = ("w1", "w2")


def finish_task(cluster: Cluster, workers: tuple[str, ...]) -> str:
    """Let the app's task on one of these nodes become healthy; return that node."""
    running = ("ps", "-q", "--filter", "name=followed_web")
    (node,) = eventually(lambda: [w for w in workers if cluster.docker(w, *running).strip()])
    cluster.docker(node, "exec", container_of(cluster, node, "followed_web"), "touch", "/ready")
    return node


def run_through_election(
    folder: Folder, command: str, waits_at: str, finish: Callable[[], str], says: str
) -> str:
    """Kill the leader once the command waits, start it again, and let the work finish."""
    cluster = folder.cluster
    leader = cluster.leader("m1")
    other = next(host for host in ("m1", "m2", "m3") if host != leader)
    with folder.start(*command.split()) as client:
        try:
            assert any(waits_at in line for line in client.stdout)
            cluster.sandbox("kill", leader)
            try:
                eventually(lambda: cluster.leader(other), lambda name: name != leader)
            finally:
                cluster.sandbox("start", leader)
            node = finish()
            output = client.stdout.read()
            assert (client.wait(), says in output) == (0, True), output
        finally:
            client.kill()
    eventually(lambda: cluster.node_state(other, leader), lambda state: state == "Ready")
    return node


def test_deploy_and_drain_outlast_a_change_of_leader(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    leader = cluster.leader("m1")
    folder = Folder(cluster, tmp_path, next(host for host in ("m1", "m2") if host != leader))
    try:
        node = run_through_election(
            folder, "deploy", "Starting", lambda: finish_task(cluster, WORKERS), "Deployed"
        )
        others = tuple(worker for worker in WORKERS if worker != node)
        run_through_election(
            Folder(cluster, tmp_path, cluster.leader("m1")),  # it loses its own manager
            f"node drain {node} --wait",
            "Waiting for followed_web",
            lambda: finish_task(cluster, others),
            f"Drained {node}",
        )
    finally:
        for worker in WORKERS:
            folder.shoal("node", "activate", worker)
        folder.shoal("app", "rm", "followed", "--yes")
