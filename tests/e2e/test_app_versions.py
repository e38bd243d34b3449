"""`shoal deploy` and `docker stack deploy` alternate on one app and share its history."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

APP = "turns"
COMPOSE = """
version: "3.9"
x-service: &service
  image: busybox:latest
  command: [sleep, "3600"]
  init: true
  environment: {B: "2", A: "1"}
services:
  db:
    <<: *service
    healthcheck: {test: "true", interval: 1s}
  web:
    <<: *service
    depends_on: [db]
    secrets: [key]
    deploy:
      update_config: {monitor: 1s, failure_action: rollback}
      placement: {constraints: [node.hostname == w1]}
secrets:
  key: {file: ./key.txt, labels: {shoal.replace: "true"}}
"""


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "key.txt").write_text("first")
    yield tmp_path
    cluster.docker("m1", "stack", "rm", APP)
    eventually(lambda: containers(cluster), lambda left: not left)


def containers(cluster: Cluster) -> set[str]:
    listing = ("ps", "-aq", "--filter", f"label=com.docker.stack.namespace={APP}")
    return {
        container
        for host in cluster.hosts
        for container in cluster.docker(host, *listing).split()
    }


def shoal(cluster: Cluster, host: str, *words: str, succeeds: bool = True) -> str:
    done = subprocess.run(
        [*cluster.shoal, *words],
        env={**os.environ, "DOCKER_HOST": cluster.hosts[host]["docker_host"]},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
    return done.stdout + done.stderr


def key_of_web(cluster: Cluster) -> str:
    web = container_of(cluster, "w1", f"{APP}_web")
    return cluster.docker("w1", "exec", web, "cat", "/run/secrets/key")


def test_takeover_restarts_nothing_and_rollback_restores_secret(
    cluster: Cluster, folder: Path
) -> None:
    file = str(folder / "compose.yaml")
    cluster.docker("m1", "stack", "deploy", "-c", file, APP)
    before = eventually(lambda: containers(cluster), lambda found: len(found) == 2)
    shoal(cluster, "m1", "deploy", "-f", file, "--name", APP)
    assert containers(cluster) == before

    (folder / "key.txt").write_text("second")
    shoal(cluster, "m1", "deploy", "-f", file, "--name", APP)
    assert key_of_web(cluster) == "second"
    cluster.docker("m1", "stack", "deploy", "-c", file, APP)
    versions = cluster.call("m1", f"/shoal/v1/apps/{APP}/history")
    assert [(version["Source"], version["Changes"]) for version in versions] == [
        ("docker", ["db: added", "web: added"]),
        ("shoal deploy", ["db: update config, rollback config"]),
        ("shoal deploy", ["web: secrets"]),
        ("docker", ["db: update config, rollback config"]),
    ]

    assert "manager" in shoal(cluster, "w1", "rollback", APP, "1", succeeds=False)
    shoal(cluster, "m1", "rollback", APP, "1")
    assert key_of_web(cluster) == "first"
