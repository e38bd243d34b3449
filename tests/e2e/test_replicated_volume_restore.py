"""A replicated volume after `shoal restore` and `--force-new-cluster`, on two real workers."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.test_replicated_volumes import PATIENCE, WORKERS, Database
from tests.e2e.test_restore import known_managers
from tests.polling import eventually
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


@pytest.fixture
def database(images: None) -> Iterator[Database]:
    cluster = Cluster(f"vr{os.getpid() % 100000}")
    try:
        cluster.up(1, 2)
        for node in WORKERS:
            cluster.docker(node, "load", "-qi", str(ROOT / "build/images/busybox-latest.tar"))
        found = Database(cluster)
        with watchdog(found.state("w1").parents[1], 300):
            found.create()
            found.write(found.await_two_copies()[0], "first")
            yield found
    finally:
        cluster.sandbox("down")


def await_unconfirmed(database: Database, primary: str) -> None:
    eventually(
        database.status,
        lambda now: (
            now.get("State") == "unconfirmed" and now["Copies"][0]["Hostname"] == primary
        ),
        PATIENCE,
    )


@pytest.mark.slow
def test_old_record_never_brings_back_old_data(database: Database, tmp_path: Path) -> None:
    cluster, file = database.cluster, str(tmp_path / "cluster.backup")
    old, new = database.await_two_copies()
    shoal(cluster, "m1", "backup", file)
    cluster.sandbox("kill", old)
    database.write(new, "after-backup")
    cluster.sandbox("kill", new)

    # The backup and the old primary agree on a record that is out of date.
    assert "`shoal volume promote`: data" in shoal(cluster, "m1", "restore", "--force", file)
    cluster.sandbox("start", old)
    errors = ("service", "ps", "--no-trunc", "--format={{.Error}}", "db")
    eventually(
        lambda: cluster.docker("m1", *errors), lambda said: "was restored" in said, PATIENCE
    )
    await_unconfirmed(database, old)
    assert not database.containers(old)

    cluster.sandbox("start", new)
    assert database.await_two_copies() == (new, old)
    database.check(new)


@pytest.mark.slow
def test_writes_resume_after_one_of_two_managers_is_lost(database: Database) -> None:
    cluster = database.cluster
    primary, lost = database.await_two_copies()
    container = database.await_container(primary)
    cluster.docker("m1", "node", "promote", lost)
    eventually(lambda: known_managers(cluster, primary), lambda count: count == 2, PATIENCE)
    cluster.sandbox("kill", lost)

    with ThreadPoolExecutor() as threads:
        write = threads.submit(database.write, primary, "stalled")
        address = cluster.hosts["m1"]["address"]
        cluster.docker(
            "m1", "swarm", "init", "--force-new-cluster", "--advertise-addr", address
        )
        await_unconfirmed(database, primary)
        assert not write.done()
        shoal(cluster, "m1", "volume", "promote", "data", "--node", primary, "--yes")
        write.result(PATIENCE)

    database.check(primary)
    assert database.containers(primary) == [container]
