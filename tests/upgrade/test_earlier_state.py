"""The only manager returns to a snapshot, while its worker still runs the last release."""

from pathlib import Path

import pytest

from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.test_earlier_state import force_new_cluster, return_to_snapshot
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import restart_with
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]


def test_older_worker_shows_the_advice_and_follows_the_new_cluster(
    eighth: Version, tmp_path: Path
) -> None:
    with release_sandbox(eighth, 1, 1, kind=MeshCluster) as hosts:
        restart_with(hosts, "m1", TODAY)
        return_to_snapshot(hosts, tmp_path / "etcd", worker_calls_late=False)
        assert "--force-new-cluster" in hosts.docker("w1", "info", "-f", "{{.Swarm.Error}}")
        force_new_cluster(hosts)
