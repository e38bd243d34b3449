"""The upgrade guide's step for busy hosts: with a longer heartbeat, tasks stay in place."""

import time
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import logged, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [
    pytest.mark.release,
    pytest.mark.alone,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(900),
]


@pytest.fixture
def cluster(seventh: Version) -> Iterator[Cluster]:
    """Three managers of the last release, with a task on each."""
    with release_sandbox(seventh, 3, 0) as found:
        found.load("demo-web-1")
        found.docker("m1", "service", "create", "--name=web", "--replicas=3", "demo/web:1")
        assert all(found.containers_on(host, "web") for host in found.hosts)
        yield found


def test_longer_heartbeat_keeps_tasks_through_slow_restarts(cluster: Cluster) -> None:
    before = cluster.containers()
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat=15s")
    assert "Heartbeat Period: 15 seconds" in cluster.docker("m1", "info")
    leader = cluster.leader("m1")  # goes last, as in `shoal cluster upgrade`
    for host in sorted(cluster.hosts, key=leader.__eq__):
        take(cluster, host, TODAY, pause_seconds=35)
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat=1s")
    assert "Heartbeat Period: 1 second" in cluster.docker("m1", "info")
    time.sleep(20)  # a node that has not reconnected is down by then
    assert logged(cluster, '"reason": "node down"') == []
    assert cluster.containers() == before
