"""Logs and built images do not fill a new host's disk."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.e2e.test_kept_images import hosts_with, image_id
from tests.e2e.test_project_builds import Builds
from tests.polling import eventually
from tests.project_files import project_of

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

_COMPOSE = """
name: pruned
services:
  web: {build: ., deploy: {replicas: 0}}
"""


def test_new_host_limits_container_logs(cluster: Cluster) -> None:
    def log_options(*flags: str) -> object:
        container = cluster.docker("w1", "create", *flags, "busybox", "true")
        options = cluster.docker(
            "w1", "inspect", "-f", "{{json .HostConfig.LogConfig}}", container
        )
        cluster.docker("w1", "rm", container)
        return json.loads(options)["Config"]

    assert log_options() == {"max-size": "20m", "max-file": "5"}
    assert log_options("--log-opt", "max-size=1g") == {"max-size": "1g"}


@pytest.mark.slow
def test_unreferenced_built_image_is_deleted(cluster: Cluster, tmp_path: Path) -> None:
    folder = Folder(cluster, tmp_path, "m1")

    def deploy(number: int) -> str:
        (tmp_path / "Dockerfile").write_text(f"FROM busybox\nENV NUMBER={number}\n")
        folder.shoal("deploy")
        return image_id(cluster, "m1", "pruned-web")

    # An image that no version refers to, with a copy on a second node.
    project = project_of(tmp_path, {"compose.yaml": _COMPOSE, "Dockerfile": "FROM busybox\n"})
    unused = Builds(cluster).run(project)["web"].id
    cluster.docker(
        "m1", "service", "create", "-d", "--name=copier", "--replicas=0", "pruned-web"
    )
    eventually(lambda: len(hosts_with(cluster, unused)), lambda count: count == 2)
    cluster.docker("m1", "service", "rm", "copier")
    try:
        of_kept_version, of_previous_spec, current = deploy(2), deploy(3), deploy(4)
        eventually(lambda: hosts_with(cluster, unused), lambda hosts: not hosts, 150, pause=10)
        for image in (of_kept_version, of_previous_spec, current):
            assert "m1" in hosts_with(cluster, image)
    finally:
        cluster.docker("m1", "stack", "rm", "pruned")
