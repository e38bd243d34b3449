"""`docker swarm update --snapshot-interval` reaches etcd without failing any write."""

import itertools
import os

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e]


def test_etcd_takes_snapshots_at_the_configured_interval() -> None:
    cluster, numbers = Cluster(f"si{os.getpid() % 100000}"), itertools.count()

    def write_and_look() -> bool:
        cluster.docker("m1", "config", "create", f"c{next(numbers)}", "-", stdin="x")
        return any(cluster.etcd_directory("m1").glob("data/member/snap/*.snap"))

    try:
        cluster.up(1, 0)
        assert not write_and_look()
        cluster.docker("m1", "swarm", "update", "--snapshot-interval", "20")
        eventually(write_and_look, bool)
    finally:
        cluster.sandbox("down")
