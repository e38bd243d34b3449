"""The members of an app that 0.4.0 deployed are spared after an upgrade, without a restart."""

from tests.e2e.cluster import container_of
from tests.e2e.examples.example import MARKS, PATIENCE, Example
from tests.e2e.test_unhealthy_members import PORTS, write_project
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import restart_with
from tests.upgrade.versions import TODAY

pytestmark = MARKS


def test_members_are_spared_between_an_upgrade_and_a_downgrade(fourth, tmp_path):
    def switch(version):
        restart_with(cluster, "m1", version)
        eventually(lambda: cluster.node_state("m1", "m1"), "Ready".__eq__, PATIENCE)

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
        switch(TODAY)
        assert "No changes" in pair.shoal("deploy")
        for name in PORTS:
            member = container_of(cluster, "m1", f"pair_{name}")
            cluster.docker("m1", "exec", member, "touch", "/tmp/sick")
        await_replicas("0/1")
        switch(TODAY)
        await_replicas("0/1")
        assert cluster.containers() == before
        switch(fourth)
        eventually(cluster.containers, lambda now: len(now.keys() - before) == 2, PATIENCE)
        await_replicas("1/1")
