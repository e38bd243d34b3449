"""Writable binds of a project's folder keep the app's writes through deploys and moves."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

HOSTS = ("m1", "m2", "m3", "w1", "w2")
SLEEPER = {
    "image": "busybox",
    "command": ["sleep", "9999"],
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "1s"}},
}
SERVICES = {
    "web": SLEEPER | {"user": "33:33", "volumes": ["./data:/data", "./missing:/missing"]},
    "reader": SLEEPER | {"volumes": ["./data/conf:/conf:ro", "./data/new:/new"]},
    "setup": {"image": "busybox", "command": ["echo", "done"]},
}


def containers(cluster: Cluster, *flags: str) -> dict[str, list[str]]:
    found = {host: cluster.docker(host, "ps", "-q", *flags).split() for host in HOSTS}
    return {host: ids for host, ids in found.items() if ids}


def inside(cluster: Cluster, service: str, script: str, user: str = "") -> str:
    running = partial(containers, cluster, f"--filter=name=farm_{service}.")
    ((host, (container,)),) = eventually(running, bool).items()
    return cluster.docker(host, "exec", f"--user={user}", container, "sh", "-c", script)


@pytest.fixture
def farm(cluster: Cluster) -> Iterator[None]:
    yield
    cluster.run("m1", "stack", "rm", "farm")
    eventually(lambda: containers(cluster, "-a", "--filter=name=farm_"), lambda left: not left)
    for host in HOSTS:
        for volume in cluster.docker(host, "volume", "ls", "-q", "--filter=name=farm_").split():
            shoal(cluster, host, "volume", "rm", volume)


@pytest.mark.usefixtures("farm")
def test_writes_survive_deploy_rollback_and_move(cluster: Cluster, tmp_path: Path) -> None:
    def deploy(files: dict[str, str], *flags: str) -> str:
        write_files(tmp_path, files)
        subprocess.run(["git", "-C", tmp_path, "add", "."], check=True)
        file = f"{tmp_path}/compose.yaml"
        return shoal(cluster, "m1", "deploy", "--name=farm", "-f", file, *flags)

    def contents() -> list[str]:
        script = (
            "cat /data/conf/app /data/state /data/.state.app-* /data/rows.db /missing/upload"
        )
        return [
            *inside(cluster, "web", script).split(),
            inside(cluster, "reader", "cat /conf/app"),
        ]

    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    project = {"compose.yaml": json.dumps({"services": SERVICES}), ".gitignore": "*.db\n"}
    output = deploy(
        project | {"data/conf/app": "1\n", "data/state": "1\n", "data/rows.db": "1\n"}
    )
    assert "service setup exited with status 0" in output
    inside(cluster, "web", "echo app >/missing/upload")
    inside(cluster, "web", "echo app >/data/state; echo app >>/data/rows.db", user="0")

    edits = {"data/conf/app": "2\n", "data/state": "2\n", "data/rows.db": "laptop\n"}
    deploy(edits, "--accept=file-replaced")
    assert contents() == ["2", "2", "app", "1", "app", "app", "2"]

    (source,) = containers(cluster, "--filter=name=farm_web.")
    volumes = cluster.docker(source, "volume", "ls", "-q", "--filter=name=farm_").split()
    shoal(cluster, "m1", "volume", "move", *volumes, "--to", "w2" if source == "w1" else "w1")
    shoal(cluster, "m1", "rollback", "farm")
    assert contents() == ["1", "1", "app", "1", "app", "app", "1"]
    assert len(cluster.docker("m1", "service", "ps", "-q", "farm_setup").split()) == 1
