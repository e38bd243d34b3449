"""A replicated volume on two nodes takes writes while the only manager reboots."""

import os

import pytest

from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.test_replicated_volumes import PATIENCE, SLOW_HEARTBEAT, Database
from tests.volume_watchdog import watchdog

pytestmark = [
    pytest.mark.root,
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(3 * PATIENCE),
]


def test_writes_go_on_while_the_only_manager_is_off(images: None) -> None:
    cluster = Cluster(f"q{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        for node in cluster.hosts:
            cluster.docker(node, "load", "-qi", str(ROOT / "build/images/busybox-latest.tar"))
        database = Database(cluster)
        database.set_heartbeat(SLOW_HEARTBEAT)
        with watchdog(database.state("w1").parents[1], PATIENCE):
            database.create("node.platform.os==linux")
            assert database.await_two_copies() == ("m1", "w1")
            database.write("m1", "first")
            for role in ("primary", "second-copy"):
                cluster.reboot("m1", stays_off=True)
                database.write("w1", f"without-{role}")
                cluster.sandbox("start", "m1")
                assert database.await_two_copies() == ("w1", "m1")
            database.check("w1")
    finally:
        cluster.sandbox("down")
