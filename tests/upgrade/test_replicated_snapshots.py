"""A replicated volume whose two nodes run 0.5 and this version, in both roles."""

import os
from functools import partial

import pytest

from shoal.cli.sandbox.registry import DEFAULT_BASE
from tests.e2e.cluster import ROOT, Cluster, build_images
from tests.e2e.test_replicated_volumes import PATIENCE, SLOW_HEARTBEAT, WORKERS, Database
from tests.polling import eventually
from tests.upgrade.switching import check_no_daemon_failed, take
from tests.upgrade.versions import TODAY
from tests.volume_watchdog import watchdog

pytestmark = [
    *(pytest.mark.release, pytest.mark.alone, pytest.mark.root, pytest.mark.e2e),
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


@pytest.mark.parametrize("release", ["fifth"], indirect=True)
def test_copies_stay_current_across_versions_and_a_snapshot_is_compared(
    database, release, tmp_path
) -> None:
    cluster = database.cluster
    primary, secondary = database.await_two_copies()
    comparisons = database.comparisons()

    def write_with_new_mark(name: str) -> None:
        before = database.marks()
        database.write(primary, name)
        eventually(database.marks, before.isdisjoint, PATIENCE)

    def cut_secondary(version, meanwhile=lambda: None) -> None:
        cluster.sandbox("kill", secondary)
        meanwhile()
        eventually(database.status, lambda s: s.get("State") == "one copy only", PATIENCE)
        cluster.shoal = (str(version.shoal),)
        cluster.sandbox("start", secondary)
        assert database.await_two_copies() == (primary, secondary)

    take(cluster, primary, TODAY, "m1")
    write_with_new_mark("new-primary")
    cut_secondary(release)
    assert database.comparisons() == comparisons

    go_back = database.snapshot(secondary, tmp_path)
    write_with_new_mark("after-snapshot")
    cut_secondary(release, go_back)
    assert database.comparisons() == comparisons + 1

    for node in ("m1", secondary):
        take(cluster, node, TODAY, "m1")
    write_with_new_mark("all-new")
    take(cluster, primary, release, "m1")
    database.write(primary, "downgraded")
    cut_secondary(TODAY)
    assert database.comparisons() == comparisons + 1

    cluster.shoal = (str(release.shoal),)
    database.fail_over(partial(cluster.sandbox, "kill"), partial(cluster.sandbox, "start"))
    cluster.sandbox("start", primary)
    assert database.await_two_copies() == (secondary, primary)
    database.check(secondary)
    check_no_daemon_failed(cluster)
