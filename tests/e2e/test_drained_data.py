"""A drain keeps what Redis has saved in the anonymous volume of its image."""

import re
import shlex

import pytest

from tests.e2e.test_container_data import Project
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

COMPOSE = """
name: queue
services:
  redis:
    image: busybox:latest
    init: true
    command: [sleep, "9999"]
    volumes: [/data]
    deploy:
      update_config: {monitor: 1s}
"""


class Queue(Project):
    def node(self) -> str:
        words = ("service", "ps", "queue_redis", "-fdesired-state=running")
        return self.run("docker", *words, "--format={{.Node}}").strip()

    def save(self, name: str) -> None:
        self.shoal("exec", "redis", "sh", "-c", f"echo jobs >/data/{name}")

    def await_file(self, name: str) -> None:
        read = shlex.join((*self._shoal, "exec", "redis", "cat", f"/data/{name}"))
        eventually(lambda: self.run("sh", "-c", f"{read} || true"), "jobs\n".__eq__, 90)


@pytest.fixture
def queue(cluster, tmp_path):
    (folder := tmp_path / "queue").mkdir()
    (folder / "compose.yaml").write_text(COMPOSE)
    project = Queue(cluster, folder)
    project.shoal("deploy")
    home = project.node()
    try:
        yield project
    finally:
        project.shoal("node", "activate", home)
        project.shoal("rm", "--volumes", "--yes")


def test_drain_stops_for_a_snapshot_and_its_advice_keeps_the_file(queue):
    queue.save("dump.rdb")
    home = queue.node()
    said = queue.shoal("node", "drain", home, status=1)
    (move,) = re.findall(r"`shoal (volume move .*?)`", said)
    queue.shoal(*move.replace("NODE", "m1" if home != "m1" else "w1").split(), "--yes")
    queue.shoal("node", "drain", home)
    queue.await_file("dump.rdb")
    assert queue.node() != home


def test_append_only_file_outlasts_a_drain_and_a_cleanup_of_its_node(cluster, queue):
    queue.save("appendonly.aof")
    home = queue.node()
    eventually(
        lambda: "it stops until" in queue.shoal("node", "drain", "--dry-run", home), bool
    )
    assert "some tasks cannot move" in queue.shoal("node", "drain", "--wait", home, status=1)
    cluster.docker(home, "system", "prune", "--volumes", "--force")
    queue.shoal("node", "activate", home)
    queue.await_file("appendonly.aof")
