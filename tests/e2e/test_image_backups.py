"""After the only host is lost, a restore brings back an app that `shoal deploy` has built."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
CMD ["/bin/busybox", "httpd", "-f", "-p", "80", "-h", "/www"]
"""
COMPOSE = """name: shop
services:
  web: {build: ., init: true, ports: ["8080:80"], volumes: ["./www:/www:ro"]}
  once: {build: ., init: true, restart: "no", volumes: ["./www:/www:ro"]}
"""


@pytest.fixture
def hosts() -> Iterator[Cluster]:
    tool("restic")
    found = Cluster(f"i{os.getpid() % 100000}")
    try:
        found.up(2, 0, "--bare")
        yield found
    finally:
        found.sandbox("down")


def test_restore_fetches_built_image_and_project_files(hosts: Cluster, tmp_path: Path) -> None:
    project, place = tmp_path / "shop", tmp_path / "backups"
    (project / "www").mkdir(parents=True)
    (project / "www/index.html").write_text("from the project")
    (project / "Dockerfile").write_text(DOCKERFILE)
    (project / "compose.yaml").write_text(COMPOSE)
    shutil.copy(tool("busybox"), project)
    hosts.docker("m1", "swarm", "init", "--advertise-addr", hosts.hosts["m1"]["address"])
    shoal(hosts, "m1", "deploy", "-f", str(project / "compose.yaml"))
    said = shoal(
        hosts, "m1", "backup", "schedule", "@yearly", "--to", str(place), "--no-volumes"
    )
    assert "Images:   2 stored" in said

    hosts.sandbox("kill", "m1")
    (file,) = place.glob("*.backup")
    assert "fetched from the backups" in shoal(hosts, "m2", "restore", str(file))
    hosts.await_running("m2", "shop_web", 1)
    hosts.await_running("m2", "shop_once", 1)
    eventually(lambda: hosts.get("m2", 8080), lambda page: page == "from the project")
    assert "Images:   2 stored" in shoal(hosts, "m2", "backup", "now")
    assert len(list(place.glob("apps/*/snapshots/*"))) == 1
