"""Real PostgreSQL keeps running when a command would give it an image of another major."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import LOGIN, registry_on
from tests.e2e.images import database_images as images
from tests.e2e.test_risky_changes import APP, Shell
from tests.polling import eventually
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

HOME = "/var/lib/postgresql"
DATA = f"{HOME}/data"
CANNOT_OPEN = "PostgreSQL 17 cannot open the files of PostgreSQL 15 in "
BESIDE = "would fail or start empty beside the files of PostgreSQL 15"


class Database(Shell):
    def use(self, image: str, volume: str = f"data:{DATA}", node: str = "w1") -> None:
        self.write(
            image=image,
            pull_policy="always" if "/" in image else "missing",
            command=["-c", "fsync=off"],
            environment={"POSTGRES_HOST_AUTH_METHOD": "trust"},
            volumes=[volume],
            healthcheck={
                "test": "pg_isready -h 127.0.0.1",
                "start_period": "3m",
                "start_interval": "1s",
            },
            deploy={
                "placement": {"constraints": [f"node.hostname=={node}"] if node else []},
            },
        )

    def refused(self, words: str = "deploy") -> str:
        before = self.cluster.containers_of(f"{APP}_db")
        output = self.run(words, status=1)
        assert self.cluster.containers_of(f"{APP}_db") == before
        return " ".join(output.split())


@pytest.fixture(scope="module")
def pair() -> Iterator[Cluster]:
    cluster = Cluster(f"pgv{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        for name in (images.POSTGRES, images.POSTGRES_17, images.POSTGRES_18):
            images.import_postgres(cluster, "m1", name)
        with watchdog(cluster.run_directory("w1").parents[1], 1800):
            yield cluster
    finally:
        cluster.sandbox("down")


@pytest.fixture
def db(pair: Cluster, tmp_path: Path) -> Iterator[Database]:
    made = Database(pair, tmp_path)
    yield made
    made.run(f"rm {APP} --volumes --yes")


def test_other_major_is_refused_before_the_task_stops(db: Database) -> None:
    db.use("postgres:${MAJOR:-15}")
    db.run("deploy")
    db.run(f"exec -u postgres {APP}/db createdb kept")
    assert f"{CANNOT_OPEN}volume {APP}_data on w1" in db.refused("env set MAJOR=17")
    assert not db.cluster.docker("w1", "images", "-qa").split()[1:]
    for target in (DATA, HOME):
        db.use(images.POSTGRES_18, f"data:{target}")
        assert BESIDE in db.refused()
    db.use(images.POSTGRES_17)
    assert CANNOT_OPEN in db.refused("deploy --dry-run")
    assert "database files are incompatible" in db.run("deploy --skip-data-check", status=1)
    assert "kept" in db.run(f"exec -u postgres {APP}/db psql -l")
    db.run(f"app stop {APP}")
    assert CANNOT_OPEN in db.refused()

    db.cluster.sandbox("kill", "w1", "daemons")
    try:
        eventually(lambda: db.cluster.node_state("m1", "w1").lower(), lambda s: "down" in s, 90)
        assert "node w1 is down" in " ".join(db.run("deploy", 1, typed="n\n").split())
    finally:
        db.cluster.sandbox("start", "w1")
        eventually(lambda: db.cluster.node_state("m1", "w1").lower(), lambda s: "ready" in s)


def test_anonymous_volume_below_the_mount_is_protected(db: Database) -> None:
    db.use(images.POSTGRES, f"data:{HOME}")
    db.run("deploy")
    db.use(images.POSTGRES_18, f"data:{HOME}")
    assert BESIDE in db.refused()


def test_files_of_18_are_protected_after_the_app_is_removed(db: Database) -> None:
    db.use(images.POSTGRES_18, f"data:{HOME}")
    db.run("deploy")
    db.run(f"rm {APP} --yes")
    db.use(images.POSTGRES_18, f"data:{DATA}")
    assert f"Mount {APP}_data at {HOME}." in db.refused()
    db.use(images.POSTGRES_18, f"data:{HOME}")
    db.run("deploy")


@pytest.mark.parametrize("kind", ["bound", "replicated"])
def test_files_in_other_kinds_of_volumes_are_read(
    db: Database, tmp_path: Path, kind: str
) -> None:
    (directory := tmp_path / "pg").mkdir()
    settings = {
        "bound": {"driver_opts": {"type": "none", "o": "bind", "device": str(directory)}},
        "replicated": {"labels": {"shoal.volumes.copies": "2"}},
    }
    override = {"volumes": {kind: settings[kind]}}
    (db.folder / "compose.override.yaml").write_text(json.dumps(override))
    db.use(images.POSTGRES_17, f"{kind}:{DATA}", node="")
    db.run("deploy")
    db.use(images.POSTGRES, f"{kind}:{DATA}", node="")
    assert "15 cannot open the files of PostgreSQL 17" in db.refused()


def test_moved_tag_of_a_private_image_is_refused_for_a_host_path(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    docker = db.cluster.docker
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry_on(db.cluster, "m1", tmp_path, needs_login=True) as registry:
        image = f"{registry}/db:latest"
        docker("m1", "login", "-u", LOGIN[0], "--password-stdin", registry, stdin=LOGIN[1])
        docker("m1", "tag", images.POSTGRES, image)
        docker("m1", "push", image)
        db.use(image, f"{tmp_path}/pg:{DATA}", "m1")
        db.run("deploy")
        docker("m1", "build", "-t", image, "-", stdin=f"FROM {images.POSTGRES_17}\nENV A=b")
        docker("m1", "push", image)
        docker("m1", "rmi", image)
        assert f"{CANNOT_OPEN}host path {tmp_path}/pg on m1" in db.refused()
        docker("m1", "logout", registry)
        assert CANNOT_OPEN in db.refused(f"update {APP}")
        assert "warning" in db.run(f"update {APP} --dry-run --skip-data-check")
