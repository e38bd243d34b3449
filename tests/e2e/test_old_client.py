"""The main commands through Debian 12's Docker CLI, 20.10, which uses API 1.41."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

STACK = """
version: "3.8"
services:
  web: {image: "demo/web:1", ports: ["8391:80"], deploy: {replicas: 2}}
"""
Docker = Callable[..., str]


@pytest.fixture(scope="module")
def client() -> Path:
    found = tool("docker", installed_in="old-docker/usr")
    assert "20.10." in subprocess.check_output([found, "--version"], text=True)
    return found


@pytest.fixture
def docker(client: Path, cluster: Cluster) -> Docker:
    """Run the old CLI against the first manager and return its output."""

    def run(*words: str, stdin: str = "") -> str:
        command = [str(client), "-H", cluster.hosts["m1"]["docker_host"], *words]
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode == 0, f"{' '.join(words)}: {done.stderr}"
        return done.stdout.strip()

    return run


def test_old_cli_runs_and_lists_containers(docker: Docker) -> None:
    assert (
        docker("version", "-f", "{{.Client.APIVersion}} {{.Server.APIVersion}}") == "1.41 1.50"
    )
    assert docker("run", "-i", "--rm", "busybox", "cat", stdin="piped") == "piped"
    docker("run", "-d", "--name", "old", "busybox", "sh", "-c", "echo said; sleep 60")
    assert docker("exec", "old", "echo", "hi") == "hi"
    eventually(lambda: docker("logs", "old"), lambda text: text == "said")
    assert docker("ps", "--filter", "name=old", "--format", "{{.Names}}") == "old"
    docker("rm", "-f", "old")


def test_compose_v1_gets_container_config_in_image_inspect(cluster: Cluster) -> None:
    """Debian 12's docker-compose requests the newest API but expects old fields."""
    socket = cluster.hosts["m1"]["docker_host"].removeprefix("unix://")
    ask = ["curl", "-sf", "--unix-socket", socket, "http://d/v1.50/images/busybox/json", "-A"]
    assert b'"ContainerConfig"' in subprocess.check_output([*ask, "docker-compose/1.29.2"])
    assert b'"ContainerConfig"' not in subprocess.check_output([*ask, "compose/v2.40.3"])


def test_old_cli_creates_updates_and_rolls_back_a_service(docker: Docker) -> None:
    quick = (
        "--update-monitor",
        "1ms",
        "--rollback-monitor",
        "1ms",
        "--update-parallelism",
        "0",
    )
    create = ("service", "create", "--name", "oldest", "--replicas", "2", *quick)
    assert "Service converged" in docker(*create, "-p", "8390:80", "demo/web:1")
    rows = docker("service", "ps", "oldest", "--format", "{{.CurrentState}}").splitlines()
    assert [row.split()[0] for row in rows] == ["Running", "Running"]
    assert (
        docker("service", "ls", "--filter", "name=oldest", "--format", "{{.Replicas}}") == "2/2"
    )
    state = "{{.UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Image}}"
    assert "overall progress" in docker("service", "update", "--image", "demo/web:2", "oldest")
    updated = docker("service", "inspect", "-f", state, "oldest")
    assert updated.startswith("completed demo/web:2@sha256:")
    eventually(
        lambda: docker("service", "logs", "oldest"),
        lambda said: "demo/web:2 listens" in said,
    )
    assert "overall progress" in docker("service", "rollback", "oldest")
    rolled_back = docker("service", "inspect", "-f", state, "oldest")
    assert rolled_back.startswith("rollback_completed demo/web:1@sha256:")
    docker("service", "rm", "oldest")


def test_old_cli_deploys_and_removes_a_stack(docker: Docker, tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text(STACK)
    docker("stack", "deploy", "--resolve-image", "never", "-c", str(file), "aged")
    eventually(
        lambda: docker("stack", "services", "aged", "--format", "{{.Replicas}}"),
        lambda said: said == "2/2",
    )
    assert len(docker("stack", "ps", "-q", "aged").splitlines()) == 2
    docker("stack", "rm", "aged")
    assert "aged" not in docker("stack", "ls")
