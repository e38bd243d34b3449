"""The label creates a replicated volume, on nodes that can hold it and run its services."""

from collections import Counter

import pytest
from msgspec.structs import replace

from shoal.model.objects import ManagerInfo
from shoal.model.replication.records import Phase, ReplicatedVolume
from shoal.model.replication.reports import CopyState
from shoal.model.spec.task import Placement
from shoal.model.states import NodeRole
from tests.unit.manager.orchestration.replication.cluster import GIB, Cluster


def test_task_waits_until_both_copies_exist():
    cluster = Cluster()
    cluster.agents["n1"].asks["data"] = None
    cluster.deploy()
    assert cluster.place() == "waits for replicated volume data: its two copies are created"
    cluster.agents["n1"].asks.clear()
    cluster.run()
    assert (cluster.record().phase, cluster.place()) == (Phase.REPLICATED, "n1")


def test_copies_spread_over_the_nodes():
    cluster = Cluster(4)
    for number in range(4):
        cluster.deploy(f"db{number}", f"data{number}")
    held = Counter(
        node for number in range(4) for node in cluster.record(f"data{number}").copies
    )
    assert set(held.values()) == {2}


def test_both_nodes_meet_the_constraints():
    cluster = Cluster(4)
    cluster.deploy(placement=Placement(constraints=("node.labels.is==n3",)))
    assert "n1: it cannot run service db: constraint node.labels.is==n3" in cluster.place()
    cluster.set_node("n4", labels={"is": "n3"})
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n3 n4", "n3")


@pytest.mark.parametrize(
    ("report", "why"),
    [
        ({"obstacle": "no FUSE"}, "(host-n2: no FUSE)"),
        ({"free_bytes": GIB}, "of free disk space, and needs 2"),
    ],
)
def test_task_never_runs_with_one_copy_and_says_why(report, why):
    cluster = Cluster(2)
    able = cluster.agents["n2"].report
    cluster.agents["n2"].report = replace(able, **report)
    cluster.obey()
    cluster.deploy()
    assert cluster.place().startswith("cannot create replicated volume data: no node can hold")
    assert why in cluster.place()
    cluster.agents["n2"].report = able
    cluster.run()
    assert cluster.place() == "n1"


@pytest.mark.parametrize(("nodes", "roles"), [(2, "n2 n1"), (3, "n1 n3")])
def test_only_manager_has_the_primary_or_no_copy(nodes, roles):
    cluster = Cluster(nodes)
    cluster.set_node("n2", role=NodeRole.MANAGER, manager=ManagerInfo(addr="10.0.0.2:2377"))
    cluster.deploy()
    assert cluster.roles() == roles


@pytest.mark.parametrize("is_down", [False, True])
def test_label_leaves_an_existing_plain_volume_alone(is_down):
    cluster = Cluster()
    cluster.deploy(volumes="", plain="data")
    if is_down:
        cluster.cut("n1")
    cluster.deploy()
    assert not cluster.tables.all_keyed(ReplicatedVolume)
    assert cluster.place().startswith("waits for volume data on host-n1" if is_down else "n1")


def test_volume_still_fails_over_without_its_label(cluster):
    cluster.deploy(volumes="", plain="data")
    cluster.cut("n1")
    cluster.run()
    assert cluster.place() == "n2"


def test_added_volume_gets_the_nodes_of_the_first(cluster):
    cluster.deploy(volumes="data logs")
    assert (cluster.roles("logs"), cluster.place()) == ("n1 n2", "n1")


def test_new_volume_goes_to_the_node_with_the_plain_volume():
    cluster = Cluster()
    cluster.agents["n3"].plain.add("old")
    cluster.obey()
    cluster.deploy(plain="old")
    assert (cluster.record().primary, cluster.place()) == ("n3", "n3")


@pytest.mark.parametrize("failing", ["n1", "n2"])
def test_creation_goes_on_elsewhere_when_a_node_fails(failing):
    cluster = Cluster()
    cluster.agents["n1"].asks["data"] = None
    cluster.deploy()
    cluster.agents["n1"].asks.clear()
    cluster.agents[failing].overrides["data"] = {"state": CopyState.FAILED, "error": "disk"}
    cluster.agents[failing].asks["data"] = None
    cluster.agents[failing].report = replace(cluster.agents[failing].report, obstacle="disk")
    cluster.run(60)
    assert cluster.record().is_redundant
    assert failing not in cluster.holders()
    assert cluster.place() == cluster.record().primary


def test_volumes_created_at_once_do_not_overbook_a_disk():
    cluster = Cluster(2)
    for agent in cluster.agents.values():
        agent.report = replace(agent.report, free_bytes=5 * GIB)
        for number in range(4):  # the record is saved, but no space is reserved yet
            agent.overrides[f"data{number}"] = {"is_complete": False}
    cluster.obey()
    for number in range(4):
        cluster.deploy(f"db{number}", f"data{number}")
    assert len(cluster.tables.all_keyed(ReplicatedVolume)) == 2
    assert "of free disk space, and needs" in cluster.place("db3")


@pytest.mark.parametrize("healthy", [(), ("n1",)])
def test_creation_that_fails_everywhere_is_retried_slowly(healthy):
    cluster = Cluster()
    for node, agent in cluster.agents.items():
        if node not in healthy:
            agent.overrides["data"] = {"state": CopyState.FAILED, "is_complete": False}
    cluster.deploy()
    cluster.run(60)
    assert cluster.record().epoch < 5
    assert cluster.place().endswith("its two copies are created")
