"""A volume moves as a whole while a node, the manager or the client runs 0.6.0."""

from collections.abc import Iterator

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.test_service_volumes import inside
from tests.e2e.test_volume_moves import create_with_files
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.test_image_volumes import switch
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.timeout(900)]


@pytest.fixture
def cluster(sixth: Version) -> Iterator[Cluster]:
    with release_sandbox(sixth, 1, 1) as hosts:
        hosts.load("busybox-latest")
        yield hosts


def test_volume_moves_at_each_stage_of_an_upgrade(cluster: Cluster, sixth: Version) -> None:
    def move(target: str, client: Version = TODAY) -> str:
        cluster.shoal = (str(client.shoal),)
        said = shoal(cluster, "m1", "volume", "move", "data", f"--to={target}")
        assert inside(cluster, target, "data", "md5sum /v/file") == checksum
        return said

    create_with_files(cluster, "data")
    checksum = inside(cluster, "w1", "data", "md5sum /v/file")
    assert "the manager runs a release before 0.7" in move("m1")
    switch(cluster, "m1", TODAY)
    assert "node w1 runs a release before 0.7" in move("w1")
    assert "node w1 runs a release before 0.7" in move("m1")
    switch(cluster, "w1", TODAY)
    assert "warning" not in move("w1", sixth)
    assert "warning" not in move("m1")
