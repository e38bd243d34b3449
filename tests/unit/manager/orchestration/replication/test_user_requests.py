"""Convert, move, promote and remove."""

import pytest

from shoal.model.replication.records import DiscardedCopy, Phase, ReplicatedVolume
from shoal.model.replication.reports import Ask
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.spec.task import Placement
from tests.unit.manager.orchestration.replication.cluster import Cluster


@pytest.fixture
def converting() -> Cluster:
    made = Cluster()
    made.deploy(volumes="", plain="data")
    made.agents["n1"].asks["data"] = None
    assert made.request(Action.REPLICATE, node="n1") == "open"
    assert made.place().endswith("it is converted to a replicated volume")
    return made


def is_plain_on(cluster: Cluster, node: str) -> bool:
    is_gone = not cluster.tables.all_keyed(ReplicatedVolume) and not cluster.holders()
    return is_gone and cluster.agents[node].plain == {"data"} and cluster.place() == node


def test_conversion_ends_with_two_copies(converting):
    converting.agents["n1"].asks.clear()
    converting.run()
    assert (converting.outcome(), converting.roles(), converting.place()) == (
        "done",
        "n1 n2",
        "n1",
    )


def test_failed_conversion_restarts_the_service_on_the_original(converting):
    converting.ask(Ask.ABORT, reason="the disk is full")
    converting.run()
    assert converting.outcome() == "the disk is full"
    assert is_plain_on(converting, "n1")
    converting.run(25 * 3600)
    assert converting.outcome() == "done"


def test_conversion_can_be_cancelled(converting):
    assert converting.request(Action.REVERT) == "done"
    assert is_plain_on(converting, "n1")


def test_conversion_waits_for_the_node_with_the_directory(converting):
    converting.cut("n1")
    converting.run(3600)
    assert (converting.roles(), converting.record().phase) == ("n1 (n2)", Phase.CONVERTING)


def test_conversion_is_refused_without_a_second_node():
    cluster = Cluster(1)
    cluster.deploy(volumes="", plain="data")
    assert "the cluster has only one node" in cluster.request(Action.REPLICATE, node="n1")
    assert is_plain_on(cluster, "n1")


def test_reverted_volume_stays_plain_despite_its_label(cluster):
    cluster.request(Action.MOVE, node="n2")
    assert cluster.request(Action.REVERT) == "done"
    assert is_plain_on(cluster, "n2")


def test_failed_revert_keeps_both_copies(cluster):
    cluster.agents["n1"].asks["data"] = None
    cluster.request(Action.REVERT)
    cluster.ask(Ask.ABORT, reason="the disk is full")
    cluster.run()
    assert (cluster.outcome(), cluster.roles()) == ("the disk is full", "n1 n2")
    assert cluster.place() == "n1"


def test_revert_continues_on_the_other_node_after_a_failover(cluster):
    cluster.agents["n1"].asks["data"] = None
    cluster.request(Action.REVERT)
    cluster.cut("n1")
    cluster.run()
    cluster.set_node("n1")
    cluster.run()
    assert is_plain_on(cluster, "n2")
    assert not cluster.agents["n1"].plain


@pytest.mark.parametrize(("node", "roles"), [("n1", "n1 n2"), ("n2", "n2 n1"), ("n3", "n3 n1")])
def test_move_takes_the_whole_group(cluster, node, roles):
    cluster.deploy(volumes="data logs")
    assert cluster.request(Action.MOVE, node=node) == "done"
    assert (cluster.roles(), cluster.roles("logs"), cluster.place()) == (roles, roles, node)
    assert cluster.holders() == sorted(roles.split())


def test_move_is_refused_where_the_service_cannot_run(cluster):
    cluster.set_node("n2", labels={"is": "n1"})
    cluster.deploy(placement=Placement(constraints=("node.labels.is==n1",)))
    assert "it cannot run service db" in cluster.request(Action.MOVE, node="n3")
    assert cluster.roles() == "n1 n2"


def test_move_is_refused_onto_a_plain_volume_of_that_name(cluster):
    cluster.agents["n3"].plain.add("data")
    cluster.obey()
    assert "it has a plain volume named data" in cluster.request(Action.MOVE, node="n3")


def test_person_may_promote_a_stale_copy_but_no_incomplete_one(cluster):
    cluster.cut("n2")
    cluster.run()
    cluster.cut("n1")
    cluster.set_node("n2")
    cluster.agents["n2"].overrides["data"] = {"is_complete": False}
    cluster.run()
    assert "host-n2 has no complete copy" in cluster.request(Action.PROMOTE, node="n2")
    cluster.agents["n2"].overrides.clear()
    cluster.run()
    assert cluster.request(Action.PROMOTE, node="n2") == "done"
    assert (cluster.roles(), cluster.place()) == ("n2 (n1)", "n2")


def test_volume_in_use_is_not_removed(cluster):
    assert "in use by service db" in cluster.request(Action.REMOVE)
    assert cluster.holders() == ["n1", "n2"]


def test_name_can_be_reused_before_a_down_node_has_deleted_its_copy(cluster):
    old = cluster.record().uid
    cluster.cut("n2")
    cluster.remove()
    assert cluster.request(Action.REMOVE) == "done"
    assert not cluster.claims()
    cluster.deploy()
    assert (cluster.roles(), cluster.place()) == ("n1 n3", "n1")
    assert cluster.record().uid != old
    cluster.set_node("n2")
    cluster.run()
    assert cluster.holders() == ["n1", "n3"]
    assert not cluster.tables.all_keyed(DiscardedCopy)


def test_request_for_an_earlier_volume_of_that_name_does_nothing(cluster):
    cluster.remove()
    cluster.put(VolumeRequest(id=VolumeRequest.id_for("data"), action=Action.REMOVE, uid="old"))
    cluster.run()
    assert (cluster.outcome(), cluster.roles()) == (
        "volume data was removed meanwhile",
        "n1 n2",
    )


def test_move_waits_for_a_node_that_is_deleting_its_replaced_copy(cluster):
    cluster.cut("n2")
    cluster.request(Action.MOVE, node="n3")
    cluster.set_node("n2")
    assert cluster.request(Action.MOVE, node="n2") == "done"
    assert cluster.roles() == "n2 n3"
