"""Rule 8: records after `shoal restore` or `--force-new-cluster`."""

from msgspec.structs import replace

from manager.dispatcher.assignments.replication import assigned_replication
from shoal.model.replication.records import Discard, DiscardedCopy, ReplicatedVolume
from shoal.model.replication.requests import Action
from tests.unit.manager.orchestration.replication.cluster import Agent, Cluster


def fail_over(cluster: Cluster) -> None:
    """Make n2 the only current copy, without n1 learning of it."""
    cluster.cut("n1")
    cluster.run()
    assert cluster.roles() == "n2 (n1)"


def test_restore_with_both_nodes_up_restarts_nothing(cluster):
    tasks = cluster.tasks()
    cluster.restore(cluster.backup())
    assert cluster.tasks() == tasks
    fail_over(cluster)


def test_old_primary_gets_no_drop_from_an_old_record(cluster):
    backup = cluster.backup()
    fail_over(cluster)
    cluster.cut("n2")
    cluster.set_node("n1")
    cluster.restore(backup)
    cluster.run(3600)
    assert cluster.roles() == "n1 n2"
    assert "the cluster was restored" in cluster.place()
    cluster.set_node("n2")
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n2 n1", "n2")


def test_copy_that_was_dropped_since_the_backup_is_not_promoted(cluster):
    backup = cluster.backup()
    cluster.cut("n2")
    cluster.run()
    cluster.cut("n1")
    cluster.set_node("n2")
    cluster.restore(backup)
    assert cluster.record().primary == "n1"
    assert cluster.place().endswith("shoal volume promote data --node NODE")


def test_node_that_deleted_its_copy_confirms_nothing():
    cluster = Cluster(4)
    cluster.deploy()
    backup = cluster.backup()
    cluster.cut("n2")
    for node in ("n3", "n4"):
        cluster.request(Action.MOVE, node=node)
    cluster.cut("n3", "n4")
    cluster.set_node("n2")
    cluster.restore(backup)
    assert cluster.place() != "n2"
    assert cluster.record().primary == "n1"
    for node in ("n3", "n4"):
        cluster.set_node(node)
    cluster.run()
    assert (cluster.roles(), cluster.place(), cluster.holders()) == (
        "n4 n3",
        "n4",
        ["n3", "n4"],
    )


def test_promotion_by_a_person_outranks_the_epochs_of_an_absent_node(cluster):
    backup = cluster.backup()
    fail_over(cluster)
    cluster.request(Action.MOVE, node="n3")
    cluster.cut("n2", "n3")
    cluster.set_node("n1")
    cluster.restore(backup)
    assert cluster.request(Action.PROMOTE, node="n1") == "done"
    assert cluster.record().epoch > cluster.agents["n3"].saved["data"].epoch
    assert (cluster.roles(), cluster.place()) == ("n1 (n2)", "n1")


def test_record_that_the_backup_lacks_comes_from_the_nodes(cluster):
    uid = cluster.record().uid
    fail_over(cluster)
    cluster.set_node("n1")
    cluster.restore([])
    assert (cluster.record().uid, cluster.roles(), cluster.place()) == (uid, "n2 n1", "n2")


def test_volume_that_became_plain_since_the_backup_stays_plain(cluster):
    backup = cluster.backup()
    cluster.request(Action.MOVE, node="n2")
    cluster.request(Action.REVERT)
    cluster.restore(backup)
    assert not cluster.tables.all_keyed(ReplicatedVolume)
    assert (cluster.claims(), cluster.place()) == ({"n2"}, "n2")


def test_volume_that_was_recreated_since_the_backup_is_adopted(cluster):
    backup = cluster.backup()
    cluster.remove()
    cluster.request(Action.REMOVE)
    cluster.deploy()
    uid = cluster.record().uid
    cluster.restore(backup)
    assert (cluster.record().uid, cluster.place()) == (uid, "n1")


def test_restored_discard_spares_a_copy_that_was_made_again(cluster):
    record = cluster.record()
    discard = Discard(name="data", uid=record.uid, epoch=record.epoch - 1)
    key = DiscardedCopy.id_for(f"n2/{record.uid}")
    cluster.restore([*cluster.backup(), DiscardedCopy(id=key, node_id="n2", discard=discard)])
    assert not cluster.tables.all_keyed(DiscardedCopy)
    fail_over(cluster)


def test_wiped_nodes_do_not_get_an_empty_volume(cluster):
    backup = cluster.backup()
    cluster.cut("n1", "n2")
    cluster.run()
    cluster.remove()
    for node in ("n1", "n2"):
        cluster.agents[node] = Agent()
    cluster.restore(backup)
    for node in ("n1", "n2"):
        cluster.set_node(node)
    cluster.deploy()
    assert "the cluster was restored" in cluster.place()
    assert not cluster.holders()


def test_nodes_get_the_name_of_a_record_that_is_withheld(cluster):
    cluster.cut("n2")
    cluster.restore(cluster.backup())
    part = assigned_replication(cluster.tables)["n1"]
    assert (part.records, part.unconfirmed) == ((), ("data",))


def test_only_current_copy_is_used_before_the_other_node_reports():
    cluster = Cluster(2)
    cluster.deploy()
    cluster.cut("n2")
    cluster.remove()
    cluster.run()
    cluster.restore(cluster.backup())
    cluster.deploy()
    assert cluster.place() == "n1"


def test_report_of_a_copy_does_not_take_a_service_from_its_plain_volume(cluster):
    other = Cluster(3)
    other.deploy(volumes="", plain="data")
    alone = {"primary": "n3", "copies": ("n3",), "current": ("n3",)}
    other.agents["n3"].saved["data"] = replace(cluster.record(), **alone)
    other.obey()
    other.run()
    assert (other.place(), other.claims()) == ("n1", {"n1"})
    assert not other.tables.all_keyed(ReplicatedVolume)


def test_record_of_one_node_alone_reaches_no_other_node_until_a_person_agrees(cluster):
    other = Cluster(2)
    alone = {"copies": ("n1",), "current": ("n1",)}
    other.agents["n1"].saved["data"] = replace(cluster.record(), **alone)
    other.obey()
    other.run()
    assert other.holders() == ["n1"]
    assert (other.request(Action.PROMOTE, node="n1"), other.roles()) == ("done", "n1 n2")


def test_copy_from_another_cluster_does_not_take_over_a_plain_volume(cluster):
    other = Cluster(2)
    other.deploy(volumes="", plain="data")
    other.agents["n9"] = cluster.agents["n2"]
    other.set_node("n9")
    other.run()
    assert not other.tables.all_keyed(ReplicatedVolume)


def test_recreated_volume_is_adopted_though_an_old_copy_is_left(cluster):
    backup, old = cluster.backup(), cluster.record().uid
    cluster.cut("n2")
    cluster.remove()
    cluster.request(Action.REMOVE)
    cluster.deploy()
    uid = cluster.record().uid
    cluster.set_node("n2")
    cluster.restore(backup)
    assert (cluster.record().uid, cluster.roles(), cluster.place()) == (uid, "n1 n3", "n1")
    assert cluster.agents["n2"].saved["data"].uid == old


def test_no_task_runs_on_a_lone_primary_that_has_deleted_its_copy():
    cluster = Cluster(4)
    cluster.deploy()
    cluster.cut("n2")
    cluster.run()
    backup = cluster.backup()
    for node in ("n3", "n4"):
        cluster.request(Action.MOVE, node=node)
    cluster.cut("n3", "n4")
    assert "data" not in cluster.agents["n1"].saved
    cluster.restore(backup)
    assert "the cluster was restored" in cluster.place()
