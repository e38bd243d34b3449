"""`shoal cluster create --from` with the backups of earlier releases."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.e2e.test_cluster_from_backup import COMPOSE, DOCKERFILE, rows, write
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import restart_with
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.slow, pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(900)]


@pytest.fixture
def hosts(release: Version, tmp_path: Path, monkeypatch) -> Iterator[MeshCluster]:
    """A release's manager `m1`, which has backed up the app `shop`, and a spare host `m2`."""
    tool("restic")
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "a phrase for this test")
    project, place = tmp_path / "shop", tmp_path / "backups"
    (project / "data").mkdir(parents=True)
    (project / "Dockerfile").write_text(DOCKERFILE)
    (project / "compose.yaml").write_text(COMPOSE.replace("node.labels.disk==ssd", ""))
    shutil.copy(tool("busybox"), project)
    with release_sandbox(release, 2, 0, "--mesh", "--bare", kind=MeshCluster) as hosts:
        hosts.docker("m1", "swarm", "init", "--advertise-addr", hosts.hosts["m1"]["address"])
        for command in (
            ("deploy", "-f", str(project / "compose.yaml")),
            ("backup", "schedule", "@yearly", "--to", str(place), "--volumes"),
        ):
            if command[0] == "backup":
                write(hosts, "m1", "saved")
            done = hosts.run_shoal("m1", *command)
            assert done.returncode == 0, done.stderr
        yield hosts


@pytest.mark.parametrize("release", ["third"], indirect=True)
def test_backups_without_mesh_and_images_name_the_apps_to_deploy(hosts, tmp_path):
    create = "cluster", "create", "--from", str(tmp_path / "backups"), "m2"
    restart_with(hosts, "m2", TODAY)
    with ssh_hosts(hosts.plan) as laptop:
        done = laptop.run("shoal", *create)
        assert done.returncode == 1
        assert "No backup has the images of shop: run `shoal deploy`" in done.stdout
        laptop.shoal("deploy", cwd=tmp_path / "shop")
        assert "Running: shop" in laptop.shoal(*create)
    assert rows(hosts, "m2") == {"saved"}


@pytest.mark.parametrize(
    "release", ["fourth", "fifth", "sixth", "seventh", "eighth"], indirect=True
)
def test_backups_with_images_bring_the_app_back_without_its_project(hosts, tmp_path):
    shutil.rmtree(tmp_path / "shop")
    restart_with(hosts, "m2", TODAY)
    with ssh_hosts(hosts.plan) as laptop:
        said = laptop.shoal("cluster", "create", "--from", str(tmp_path / "backups"), "m2")
    assert "Running: shop" in said
    assert rows(hosts, "m2") == {"saved"}
