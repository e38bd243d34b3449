"""A deploy belongs to the cluster: it outlives its client and the leader."""

from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_deploy import Folder
from tests.polling import eventually

pytestmark = [pytest.mark.alone, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

COMPOSE = """
name: lasting
x-service: &service
  image: busybox:latest
  command: [sleep, "3600"]
  init: true
  deploy:
    update_config: {monitor: 1s}
    placement: {constraints: [node.hostname == w1]}
services:
  db:
    <<: *service
    healthcheck: {test: "test -e /ready", start_period: 10m, start_interval: 1s}
  web:
    <<: *service
    depends_on: {db: {condition: service_healthy}}
"""


def test_deploy_ends_after_its_client_and_the_leader_are_killed(
    cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    leader = cluster.leader("m1")
    other = next(host for host in ("m1", "m2", "m3") if host != leader)
    folder = Folder(cluster, tmp_path, other)
    try:
        with Folder(cluster, tmp_path, leader).start("deploy") as client:
            try:
                assert any("for db to be healthy" in line for line in client.stdout)
            finally:
                client.kill()
        running = ("ps", "-q", "--no-trunc", "--filter", "name=lasting_db")
        db = eventually(lambda: cluster.docker("w1", *running).strip(), bool)
        cluster.sandbox("kill", leader)
        eventually(lambda: cluster.leader(other), lambda name: name != leader)
        services = eventually(lambda: cluster.docker(other, "service", "ls"), bool)
        assert "lasting_web" not in services

        cluster.docker("w1", "exec", db, "touch", "/ready")
        eventually(
            lambda: cluster.call(other, "/shoal/v1/apps/lasting/history"),
            lambda versions: [version["State"] for version in versions or ()] == ["deployed"],
            seconds=120,
        )
        cluster.await_running(other, "lasting_web", 1)
        assert container_of(cluster, "w1", "lasting_db") == db
    finally:
        cluster.sandbox("start", leader)
        eventually(lambda: cluster.node_state(other, leader), lambda state: state == "Ready")
        folder.shoal("app", "rm", "lasting", "--yes")
