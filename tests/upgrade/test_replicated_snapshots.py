"""A release's replicated volume, with mixed versions and after a direct upgrade."""

import os
from functools import partial

import pytest

from shoal.cli.sandbox.registry import DEFAULT_BASE
from tests.e2e.cluster import ROOT, Cluster, build_images
from tests.e2e.test_replicated_volumes import PATIENCE, SLOW_HEARTBEAT, WORKERS, Database
from tests.polling import eventually
from tests.upgrade.switching import check_no_daemon_failed, start_with, take, upgrade_directly
from tests.upgrade.versions import TODAY, Version
from tests.volume_watchdog import watchdog

pytestmark = [
    *(pytest.mark.slow, pytest.mark.alone, pytest.mark.root, pytest.mark.e2e),
    pytest.mark.timeout(900),
]


@pytest.fixture
def database(release):
    build_images()
    cluster = Cluster(f"s{os.getpid() % 100000}")
    cluster.shoal = (str(release.shoal),)
    down = (str(TODAY.shoal), "sandbox", "down", "--name", cluster.name)
    with watchdog(DEFAULT_BASE / cluster.name, 850, down):
        try:
            cluster.up(1, 2)
            for node in WORKERS:
                cluster.docker(node, "load", "-qi", f"{ROOT}/build/images/busybox-latest.tar")
            found = Database(cluster)
            found.set_heartbeat(SLOW_HEARTBEAT)
            found.create()
            yield found
        finally:
            cluster.sandbox("down")


def write_with_new_mark(database: Database, primary: str, name: str) -> None:
    before = database.marks()
    database.write(primary, name)
    eventually(database.marks, before.isdisjoint, PATIENCE)


def cut_secondary(database: Database, version: Version, meanwhile=lambda: None) -> None:
    """Cut the secondary's power, and boot it with this version."""
    primary, secondary = database.await_two_copies()
    database.cluster.sandbox("kill", secondary)
    meanwhile()
    eventually(database.status, lambda s: s.get("State") == "one copy only", PATIENCE)
    start_with(database.cluster, secondary, version)
    assert database.await_two_copies() == (primary, secondary)


def check_only_a_snapshot_is_compared(database: Database, version: Version, folder) -> None:
    primary, secondary = database.await_two_copies()
    comparisons = database.comparisons()
    write_with_new_mark(database, primary, "new-primary")
    cut_secondary(database, version)
    assert database.comparisons() == comparisons

    go_back = database.snapshot(secondary, folder)
    write_with_new_mark(database, primary, "after-snapshot")
    cut_secondary(database, version, go_back)
    assert database.comparisons() == comparisons + 1


def check_failover(database: Database) -> None:
    cluster = database.cluster
    primary, secondary = database.await_two_copies()
    database.fail_over(partial(cluster.sandbox, "kill"), partial(cluster.sandbox, "start"))
    cluster.sandbox("start", primary)
    assert database.await_two_copies() == (secondary, primary)
    database.check(secondary)
    check_no_daemon_failed(cluster)


@pytest.mark.parametrize("release", ["fifth"], indirect=True)
def test_copies_whose_marks_have_no_generation_stay_current(database, tmp_path) -> None:
    copies, comparisons = database.await_two_copies(), database.comparisons()
    upgrade_directly(database.cluster)
    assert (database.await_two_copies(), database.comparisons()) == (copies, comparisons)
    check_only_a_snapshot_is_compared(database, TODAY, tmp_path)
    check_failover(database)


@pytest.mark.parametrize("release", ["eighth"], indirect=True)
def test_copies_stay_current_across_versions_and_a_snapshot_is_compared(
    database, release, tmp_path
) -> None:
    cluster = database.cluster
    primary, secondary = database.await_two_copies()
    comparisons = database.comparisons()
    take(cluster, primary, TODAY, "m1")
    check_only_a_snapshot_is_compared(database, release, tmp_path)

    for node in ("m1", secondary):
        take(cluster, node, TODAY, "m1")
    write_with_new_mark(database, primary, "all-new")
    take(cluster, primary, release, "m1")
    database.write(primary, "downgraded")
    cut_secondary(database, TODAY)
    assert database.comparisons() == comparisons + 1

    cluster.shoal = (str(release.shoal),)
    check_failover(database)
