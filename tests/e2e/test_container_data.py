"""A database outside volumes causes a warning, whose steps move it into a volume."""

import json
import os
import pty
import subprocess

import pytest

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.release, pytest.mark.timeout(600)]

COMPOSE = """
services:
  web:
    image: busybox:latest
    init: true
    command: [sleep, "9999"]
    deploy:
      update_config: {monitor: 1s}
      placement: {constraints: [node.hostname == w1]}
"""
FILE = "/app/data/notes.sqlite"


class Project:
    """The app `notes`, whose task runs on another node than the client's manager."""

    def __init__(self, cluster, folder):
        self._shoal, self.folder = cluster.shoal, folder
        self._environment = {**os.environ, "DOCKER_HOST": cluster.hosts["m2"]["docker_host"]}

    def run(self, *words, status=0, stdin=subprocess.DEVNULL):
        options = {"cwd": self.folder, "env": self._environment, "stdin": stdin, "text": True}
        done = subprocess.run(
            words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def shoal(self, *words, **options):
        return self.run(*self._shoal, *words, **options)

    def decline(self, *words):
        """Run a command on a terminal, and answer its question with no."""
        ours, theirs = pty.openpty()
        try:
            os.write(ours, b"n\n")
            return self.shoal(*words, stdin=theirs, status=1)
        finally:
            os.close(ours)
            os.close(theirs)

    def warnings(self):
        problems = json.loads(self.shoal("status", "notes", "--json"))["Problems"]
        return [problem for problem in problems if problem["ID"] == "outside-volumes/notes_web"]


@pytest.fixture
def notes(cluster, tmp_path):
    (folder := tmp_path / "notes").mkdir()
    (folder / "compose.yaml").write_text(COMPOSE)
    project = Project(cluster, folder)
    try:
        project.shoal("deploy")
        yield project
    finally:
        project.shoal("rm", "--volumes", "--yes")


def test_steps_of_the_warning_keep_the_database(notes):
    assert not notes.warnings()
    notes.shoal("exec", "web", "sh", "-c", f"mkdir -p /app/data; echo rows >{FILE}")
    assert FILE in notes.decline("app", "restart")
    (warning,) = notes.warnings()
    _, copy, deploy, _ = warning["Actions"]

    said = notes.shoal("app", "stop", "-y")
    assert said.index(FILE) < said.index("Stopped")
    assert notes.warnings()
    notes.run("sh", "-c", copy["Command"])
    assert "./web-data:/app/data" in deploy["Note"]
    mount = "    volumes: [./web-data:/app/data]\n"
    (notes.folder / "compose.yaml").write_text(COMPOSE + mount)
    notes.shoal("deploy")

    assert FILE not in notes.shoal("app", "restart")
    assert notes.shoal("exec", "web", "cat", FILE) == "rows\n"
    assert not notes.warnings()


def test_node_is_not_drained_or_removed_without_a_question(cluster, notes):
    notes.shoal("exec", "web", "sh", "-c", f"mkdir -p /app/data; echo rows >{FILE}")

    assert FILE in notes.decline("node", "drain", "w1")
    assert FILE in notes.decline("node", "rm", "w1")
    assert FILE in notes.shoal("node", "drain", "--dry-run", "w1")
    assert FILE not in notes.shoal("node", "drain", "--dry-run", "m3")

    assert cluster.docker("m1", "node", "inspect", "-f{{.Spec.Availability}}", "w1") == "active"
    assert notes.shoal("exec", "web", "cat", FILE) == "rows\n"
