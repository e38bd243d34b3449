"""Hourly backups of PostgreSQL under load bring the app back after its node is destroyed."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.backup_client import PASSPHRASE, shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.images.database_images import POSTGRES, import_postgres
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

WORKERS = ("w1", "w2")
PROJECT = f"""
name: ledger
services:
  db:
    image: {POSTGRES}
    pull_policy: never
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: [data:/var/lib/postgresql/data]
    stop_grace_period: 5s
    deploy: {{placement: {{constraints: [node.role==worker]}}}}
volumes:
  data:
"""
LOAD = """
import itertools, time, psycopg2
with psycopg2.connect(user="postgres") as db, db.cursor() as sql:
    sql.execute("CREATE TABLE entries (id int PRIMARY KEY, note text)")
    sql.execute("CREATE TABLE total AS SELECT 0 AS entries")
    for number in itertools.count(1):
        sql.execute("INSERT INTO entries VALUES (%s, md5(random()::text))", (number,))
        sql.execute("UPDATE total SET entries = entries + 1")
        db.commit()
        time.sleep(0.02)
"""


def query(cluster: Cluster, host: str, sql: str) -> str:
    """Return the rows; empty while the database does not answer over TCP."""
    for container in cluster.containers_on(host, "ledger_db"):
        psql = ("psql", "-h", "127.0.0.1", "-U", "postgres", "-AtF", "\t", "-c", sql)
        return cluster.run(host, "exec", container, *psql).stdout.strip()
    return ""


def entries(cluster: Cluster, host: str) -> int:
    return int(query(cluster, host, "SELECT count(*) FROM entries") or 0)


def rows_of_last_backup(storage: Path) -> list[str]:
    """Read the newest dump with plain restic, the storage and the passphrase."""
    repository = str(storage / "volumes" / "ledger_data")
    dump = subprocess.run(
        ["restic", "-r", repository, "--no-cache", "--no-lock", "dump", "latest", "dump.sql"],
        env={"PATH": os.environ["PATH"], "RESTIC_PASSWORD": PASSPHRASE},
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
    )
    return re.findall(r"^\d+\t[0-9a-f]{32}$", dump.stdout, re.MULTILINE)


def problems(cluster: Cluster, kind: str) -> list[dict]:
    return [p for p in cluster.call("m1", "/shoal/v1/problems") or () if p["Kind"] == kind]


@pytest.fixture
def home(cluster: Cluster, tmp_path: Path) -> Iterator[str]:
    """Deploy the app, and yield the worker that has its volume."""
    for worker in WORKERS:
        import_postgres(cluster, worker)
    (tmp_path / "compose.yaml").write_text(PROJECT)
    shoal(cluster, "m1", "deploy", "-f", str(tmp_path / "compose.yaml"))
    (host,) = (worker for worker in WORKERS if cluster.containers_on(worker, "ledger_db"))
    yield host
    if cluster.call(host, "/info") is None:
        cluster.sandbox("start", host)
    eventually(lambda: cluster.node_state("m1", host), "Ready".__eq__, seconds=120)
    shoal(cluster, "m1", "backup", "off")
    shoal(cluster, "m1", "rm", "ledger", "--volumes", "--yes")
    for worker in WORKERS:
        cluster.run(worker, "rmi", "-f", POSTGRES)


def test_problem_cards_command_restores_every_row_after_node_is_destroyed(
    cluster: Cluster, home: str, tmp_path: Path
) -> None:
    (other,), storage = {*WORKERS} - {home}, tmp_path / "backups"
    eventually(lambda: query(cluster, home, "SELECT 1"), bool, seconds=120)
    database = container_of(cluster, home, "ledger_db")
    cluster.docker(home, "exec", "-d", database, "python3", "-c", LOAD)
    eventually(lambda: entries(cluster, home), bool, seconds=120)
    assert problems(cluster, "backup-missing")

    before = entries(cluster, home)
    schedule = ("backup", "schedule", "@hourly", "--to", str(storage), "--volumes", "ledger")
    assert re.search(
        rf"ledger_data +{home} .* ago +dump .* ok", shoal(cluster, "m2", *schedule)
    )
    assert "ledger_data (dump)" in shoal(cluster, "m3", "app", "backups", "ledger")
    written = entries(cluster, home)

    cluster.sandbox("kill", home)
    card = eventually(
        lambda: [
            p for p in problems(cluster, "host-lost") if "shoal app restore" in p["Reason"]
        ],
        bool,
        seconds=180,
    )[0]
    assert re.search(r"last backup of volume ledger_data was taken \d+ \w+ ago", card["Reason"])
    (action,) = (action for action in card["Actions"] if action["Label"].startswith("Restore"))
    command = shlex.split(action["Command"])[1:]
    assert "confirm with --yes" in shoal(cluster, "m1", *command, status=1)
    assert f"moves to {other}" in shoal(cluster, "m1", *command, "--yes")

    eventually(lambda: entries(cluster, other), bool, seconds=120)
    rows = query(cluster, other, "SELECT * FROM entries ORDER BY id").splitlines()
    assert sorted(rows) == sorted(rows_of_last_backup(storage))
    assert before <= len(rows) < written
    assert query(cluster, other, "SELECT * FROM total") == str(len(rows))

    cluster.sandbox("start", home)
    places = "/shoal/v1/volume/places?name=ledger_data"
    eventually(lambda: cluster.node_state("m1", home), "Ready".__eq__, seconds=120)
    outdated = {p["Hostname"]: p["IsOutdated"] for p in cluster.call("m1", places)}
    assert outdated == {home: True, other: False}
    eventually(lambda: cluster.containers_on(home, "ledger_db"), lambda found: not found)
    assert entries(cluster, other) == len(rows)
