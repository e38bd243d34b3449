"""Tasks stay in place although hosts are slow to start the new version."""

import time
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import await_upgraded, logged, start_with, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(900),
]


@pytest.fixture
def cluster(eighth: Version) -> Iterator[Cluster]:
    """Three managers of the last release, with a task on each."""
    with release_sandbox(eighth, 3, 0) as found:
        found.load("demo-web-1")
        found.docker("m1", "service", "create", "--name=web", "--replicas=3", "demo/web:1")
        assert all(found.containers_on(host, "web") for host in found.hosts)
        yield found


def test_longer_heartbeat_keeps_tasks_through_slow_restarts(cluster: Cluster) -> None:
    before = cluster.containers()
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat=15s")
    assert "Heartbeat Period: 15 seconds" in cluster.docker("m1", "info")
    leader = cluster.leader("m1")  # goes last, as in `shoal cluster upgrade`
    follower = "m3" if leader == "m1" else "m1"
    for host in (follower, leader):
        take(cluster, host, TODAY, pause_seconds=35)
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat=1s")
    assert "Heartbeat Period: 1 second" in cluster.docker("m1", "info")
    time.sleep(20)  # a node that has not reconnected is down by then
    assert logged(cluster, '"reason": "node down"') == []
    assert cluster.containers() == before


@pytest.mark.parametrize(
    ("release", "flags"), [("first", ()), ("seventh", ("--mesh",))], indirect=["release"]
)
def test_direct_upgrade_keeps_the_tasks_of_hosts_that_start_late(release, flags) -> None:
    with release_sandbox(release, 3, 1, *flags) as cluster:
        cluster.load("demo-web-1")
        cluster.docker("m1", "service", "create", "--name=web", "--replicas=4", "demo/web:1")
        assert all(cluster.containers_on(host, "web") for host in cluster.hosts)
        before = cluster.containers()
        for host in ("m1", "m2", "m3", "w1"):
            cluster.sandbox("stop", host)
        time.sleep(20)  # all leases of the release expire
        for host in ("m1", "m2"):
            start_with(cluster, host, TODAY)
        await_upgraded(cluster, ["m1", "m2"])
        time.sleep(25)  # longer than a node may otherwise be silent
        for host in ("m3", "w1"):
            start_with(cluster, host, TODAY)
        await_upgraded(cluster, list(cluster.hosts))
        cluster.await_running("m1", "web", 4)
        assert logged(cluster, '"reason": "node down"') == []
        assert cluster.containers() == before
