"""An update whose migration breaks a PostgreSQL database is undone by one command."""

import os
import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.host_registry import registry_on
from tests.e2e.images.database_images import POSTGRES, import_postgres
from tests.e2e.test_deploy import Folder
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

COMPOSE = """
name: wiki
volumes: {{data: {{}}}}
services:
  db:
    image: {postgres}
    pull_policy: never
    environment: {{POSTGRES_PASSWORD: secret, POSTGRES_HOST_AUTH_METHOD: trust}}
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {{test: pg_isready -h 127.0.0.1, start_period: 5m, start_interval: 1s}}
    deploy: &deploy
      update_config: {{monitor: 1s, failure_action: rollback}}
      placement: {{constraints: [node.hostname == {host}]}}
  web:
    image: {web}
    init: true
    depends_on: {{db: {{condition: service_healthy}}}}
    healthcheck: {{test: test -e /migrated, start_period: 5m, start_interval: 1s}}
    deploy: *deploy
"""
FIRST = (
    "CREATE TABLE IF NOT EXISTS pages AS"
    " SELECT id, md5(id::text) AS text FROM generate_series(1, 5000) AS id"
)
BREAKING = "CREATE TABLE extra (); DELETE FROM pages WHERE id > 10; ALTER TABLE pages DROP text"
ROWS = (
    "SELECT count(*), md5(string_agg(pages::text, '' ORDER BY id)), to_regclass('extra') FROM"
    " pages"
)


def session(sql: str) -> bytes:
    """Return what a PostgreSQL client sends, so that the app's image needs only `nc`."""
    parts = {b"": b"\0\3\0\0user\0postgres\0\0", b"Q": sql.encode() + b"\0", b"X": b""}
    return b"".join(kind + struct.pack("!I", len(p) + 4) + p for kind, p in parts.items())


class Wiki:
    def __init__(self, cluster: Cluster, host: str, directory: Path, image: str) -> None:
        self.cluster, self.host, self.directory, self.image = cluster, host, directory, image

    def shoal(self, *words: str, status: int = 0) -> str:
        return shoal(self.cluster, self.host, *words, status=status)

    def publish(self, sql: str, then: str = "touch /migrated; exec sleep 9999") -> None:
        (context := self.directory / "web").mkdir(exist_ok=True)
        (context / "migration").write_bytes(session(sql))
        (context / "Dockerfile").write_text(
            "FROM busybox:latest\nCOPY migration /\nCMD until nc db 5432 </migration"
            f" >/dev/null; do sleep 1; done; {then}"
        )
        self.cluster.docker(self.host, "build", "-t", self.image, str(context))
        self.cluster.docker(self.host, "push", self.image)

    def sql(self, query: str) -> str:
        db = container_of(self.cluster, self.host, "wiki_db")
        return self.cluster.docker(self.host, "exec", db, "psql", "-Upostgres", "-qAtc", query)


@contextmanager
def backed_up_wiki(directory: Path, managers: int) -> Iterator[Wiki]:
    """Run the app on a manager that does not lead, if there is one."""
    cluster = Cluster(f"data{os.getpid() % 100000}")
    try:
        cluster.up(managers, 0)
        cluster.load("busybox-latest")
        host = min(cluster.hosts, key=cluster.leader("m1").__eq__)
        import_postgres(cluster, host)
        with registry_on(cluster, host, directory) as registry:
            wiki = Wiki(cluster, host, directory, f"{registry}/wiki:stable")
            wiki.publish(FIRST)
            text = COMPOSE.format(postgres=POSTGRES, host=host, web=wiki.image)
            (file := directory / "compose.yaml").write_text(text)
            wiki.shoal("deploy", "-f", str(file))
            wiki.shoal("backup", "schedule", "@monthly", "--to", f"{directory}/b", "--volumes")
            wiki.sql("INSERT INTO pages VALUES (0, 'after the scheduled backup')")
            yield wiki
    finally:
        cluster.sandbox("down")


def test_failed_migration_is_undone_with_every_earlier_row(images, tmp_path: Path) -> None:
    with backed_up_wiki(tmp_path, 1) as wiki:
        before = wiki.sql(ROWS)
        assert before.startswith("5001|")
        wiki.publish(BREAKING, then="exit 1")
        failure = wiki.shoal("update", "wiki", status=1)
        assert "`shoal rollback wiki 1 --with-data`" in failure
        assert "KEPT UNTIL" in wiki.shoal("history", "wiki")

        question = wiki.shoal("rollback", "wiki", "--with-data", status=1)
        assert "All later changes are lost" in question
        assert wiki.sql(ROWS).startswith("11|")
        wiki.shoal("rollback", "wiki", "--with-data", "--yes")
        assert wiki.sql(ROWS) == before


@pytest.mark.slow
@pytest.mark.alone
def test_rollback_outlasts_client_and_leader_and_can_be_undone(images, tmp_path: Path) -> None:
    with backed_up_wiki(tmp_path, 3) as wiki:
        cluster, before = wiki.cluster, wiki.sql(ROWS)
        wiki.publish(BREAKING)
        wiki.shoal("update", "wiki")
        wiki.sql("INSERT INTO pages VALUES (-1)")
        migrated, leader = wiki.sql(ROWS), cluster.leader(wiki.host)
        with Folder(cluster, tmp_path, wiki.host).start(
            "rollback", "--with-data", "-y"
        ) as client:
            try:
                eventually(
                    lambda: cluster.running(wiki.host, "wiki_db"), lambda n: not n, seconds=180
                )
                cluster.sandbox("kill", leader)
            finally:
                client.kill()
        versions = eventually(
            lambda: cluster.call(wiki.host, "/shoal/v1/apps/wiki/history"),
            lambda found: isinstance(found, list) and found[-1]["State"] != "unfinished",
            seconds=300,
        )
        assert (versions[-1]["State"], wiki.sql(ROWS)) == ("deployed", before)
        undone = wiki.shoal("rollback", "wiki", "2", "--with-data", "--yes")
        assert re.search(r"shoal rollback wiki 3 --with-data --backup \S+-replaced", undone)
        assert wiki.sql(ROWS) == migrated
