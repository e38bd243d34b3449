"""A volume moves while a node, the manager or the client runs the last release."""

from collections.abc import Iterator

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.test_service_volumes import inside
from tests.e2e.test_volume_moves import create_with_files, warnings_beside_downtime
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import await_connected, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]


@pytest.fixture
def cluster(eighth: Version) -> Iterator[Cluster]:
    with release_sandbox(eighth, 1, 1) as hosts:
        hosts.load("busybox-latest")
        yield hosts


def test_volume_moves_at_each_stage_of_an_upgrade(cluster: Cluster, eighth: Version) -> None:
    def move(target: str, client: Version = TODAY) -> None:
        cluster.shoal = (str(client.shoal),)
        said = shoal(cluster, "m1", "volume", "move", "data", f"--to={target}")
        assert inside(cluster, target, "data", "md5sum /v/file") == checksum
        assert not warnings_beside_downtime(said)

    create_with_files(cluster, "data")
    checksum = inside(cluster, "w1", "data", "md5sum /v/file")
    move("m1")
    take(cluster, "m1", TODAY, manager="m1")
    await_connected(cluster, "m1")
    move("w1")
    move("m1")
    take(cluster, "w1", TODAY, manager="m1")
    await_connected(cluster, "m1")
    move("w1", eighth)
    move("m1")
