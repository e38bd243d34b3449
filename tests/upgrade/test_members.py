"""The members of an app that 0.4.0 deployed are spared after an upgrade, without a restart."""

from tests.e2e.cluster import container_of
from tests.e2e.examples.example import MARKS, PATIENCE, Example
from tests.e2e.test_unhealthy_members import PORTS, write_project
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import take, upgrade_directly
from tests.upgrade.versions import TODAY

pytestmark = MARKS


def test_members_are_spared_after_an_upgrade_and_a_restart(fourth, tmp_path):
    def await_replicas(wanted):
        ask = ("service", "ls", "--format={{.Replicas}}")
        eventually(lambda: cluster.docker("m1", *ask).split(), ([wanted] * 2).__eq__, PATIENCE)

    with release_sandbox(fourth, 1, 0) as cluster:
        cluster.load("busybox-latest")
        pair = Example(cluster, tmp_path / "pair")
        pair.folder.mkdir()
        write_project(pair, "test ! -e /tmp/sick")
        pair.shoal("deploy")
        before = cluster.containers()
        upgrade_directly(cluster)
        assert "No changes" in pair.shoal("deploy")
        for name in PORTS:
            member = container_of(cluster, "m1", f"pair_{name}")
            cluster.docker("m1", "exec", member, "touch", "/tmp/sick")
        await_replicas("0/1")
        take(cluster, "m1", TODAY, manager="m1")
        await_replicas("0/1")
        assert cluster.containers() == before
