"""Restore tests load real databases beside the running ones, and find bad backups."""

import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.images import database_images as images
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

HOST = "m1"
POSTGRES = f"""
    image: {images.POSTGRES}
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: [data:/var/lib/postgresql/data]
"""
MARIADB = f"""
    image: {images.MARIADB}
    environment:
      [MARIADB_ROOT_PASSWORD=secret, MARIADB_USER=app, MARIADB_PASSWORD=a, MARIADB_DATABASE=d]
    volumes: [data:/var/lib/mysql]
"""
REDIS = f"""
    image: {images.REDIS}
    command: redis-server --repl-diskless-sync-delay 0
    volumes: [data:/data]
"""
PSQL = ("psql", "-h", "127.0.0.1", "-U", "postgres", "-qAtc")


class App:
    """The app `shop`, with the service `db` and the volume `data`."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory = cluster, directory

    def shoal(self, *words: str, status: int = 0) -> str:
        return shoal(self.cluster, HOST, *words, status=status)

    def deploy(self, service: str, add_image: Callable, *probe: str) -> None:
        add_image(self.cluster, HOST)
        (file := self.directory / "compose.yaml").write_text(
            f"name: shop\nvolumes: {{data: {{}}}}\nservices:\n  db:{service}"
            "    pull_policy: never\n"
            f"    deploy: {{placement: {{constraints: [node.hostname=={HOST}]}}}}\n"
        )
        self.shoal("deploy", "-f", str(file))
        self.container = container_of(self.cluster, HOST, "shop_db")
        run = lambda: self.cluster.run(HOST, "exec", self.container, *probe).returncode  # noqa: E731
        eventually(run, lambda status: not status, seconds=180)

    def inside(self, *command: str) -> str:
        return self.cluster.docker(HOST, "exec", self.container, *command)

    def schedule(self) -> str:
        storage = str(self.directory / "backups")
        return self.shoal(
            "backup", "schedule", "@monthly", "--to", storage, "--volumes", "shop"
        )

    def test(self, status: int = 0) -> str:
        return self.shoal("app", "test-restore", "shop", status=status)


@pytest.fixture
def app(cluster: Cluster, tmp_path: Path) -> Iterator[App]:
    yield App(cluster, tmp_path)
    left = cluster.docker(HOST, "ps", "-aq", "--filter=label=shoal.backup.loading")
    shoal(cluster, HOST, "backup", "off")
    shoal(cluster, HOST, "rm", "shop", "--volumes", "--yes")
    cluster.run(HOST, "rmi", "-f", images.POSTGRES, images.MARIADB, images.REDIS, "own-db:15")
    assert not left


def test_postgres_backup_passes_until_its_dump_cannot_be_loaded(app: App) -> None:
    app.deploy(POSTGRES, images.import_postgres, *PSQL, "SELECT 1")
    app.inside(*PSQL, "CREATE TABLE notes AS SELECT generate_series(1, 500) AS t")
    assert re.search(r"not tested +ok", app.schedule())

    assert re.search(r"passed in .*PostgreSQL started, with tables: 1, rows: 500", app.test())
    assert re.search(r"passed .* in \w+ +ok", app.shoal("backup", "status"))

    app.inside(
        *PSQL,
        "CREATE FUNCTION ok() RETURNS bool RETURN true; ALTER TABLE notes ADD CHECK (ok());"
        " CREATE OR REPLACE FUNCTION ok() RETURNS bool RETURN false",
    )
    app.shoal("app", "backup", "shop")
    assert re.search(r"failed: .*violates check constraint", app.test(status=1))
    (problem,) = (
        p for p in app.cluster.call(HOST, "/shoal/v1/problems") if p["Kind"] == "backup-failed"
    )
    assert "violates check constraint" in problem["Reason"]
    assert app.inside(*PSQL, "SELECT count(*) FROM notes") == "500"

    app.inside(*PSQL, "ALTER TABLE notes DROP CONSTRAINT notes_check")
    app.cluster.docker(HOST, "service", "scale", "shop_db=0")
    eventually(lambda: app.cluster.containers_on(HOST, "shop_db"), lambda found: not found)
    assert " files " in app.shoal("app", "backup", "shop", status=1)
    assert "PostgreSQL started, with tables: 1, rows: 500" in app.test()


def test_own_dump_of_an_unknown_image_passes(app: App) -> None:
    add_image = partial(images.import_postgres, name="own-db:15", is_recognized=False)
    app.deploy(POSTGRES.replace(images.POSTGRES, "own-db:15"), add_image, *PSQL, "SELECT 1")
    app.cluster.docker(
        *(HOST, "service", "update", "--detach", "shop_db"),
        "--label-add=shoal.backup.dump=pg_dump -U postgres --format=custom --compress=0",
        "--label-add=shoal.backup.restore=pg_restore -U postgres -d postgres --exit-on-error",
    )
    app.schedule()

    assert "the service's restore command loaded the dump" in app.test()


def test_mariadb_backup_passes_with_its_rows(app: App) -> None:
    sql = ("mariadb", "-h127.0.0.1", "-uapp", "-pa", "d", "-e")
    app.deploy(MARIADB, images.import_mariadb, *sql, "SELECT 1")
    app.inside(*sql, "CREATE TABLE `my notes` SELECT seq FROM seq_1_to_500")
    app.schedule()

    assert "started, with tables: 1, rows: 500" in app.test()


def test_redis_backup_passes_until_the_storage_damages_it(app: App) -> None:
    app.deploy(REDIS, images.import_redis, "redis-cli", "PING")
    app.inside("redis-cli", "MSET", "a", "1", "b", "2")
    app.schedule()
    assert "started, with keys: 2" in app.test()

    for pack in (app.directory / "backups/volumes/shop_data/data").glob("*/*"):
        pack.write_bytes(bytes(pack.stat().st_size))

    assert "failed: restic" in app.test(status=1)
