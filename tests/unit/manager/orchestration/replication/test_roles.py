"""Drops, failover, swaps and replaced copies."""

import pytest
from msgspec.structs import replace

from manager.orchestration.nodes.shutdowns import moves_are_done
from shoal.model.objects import ManagerInfo
from shoal.model.replication.records import DiscardedCopy
from shoal.model.replication.reports import Ask, CopyState, NodeReplication
from shoal.model.replication.requests import Action
from shoal.model.shoal_labels import ABANDON_VOLUMES, PIN_VOLUMES
from shoal.model.shutdowns import NodeShutdown, Stage
from shoal.model.spec.task import Placement
from shoal.model.states import NodeRole, TaskState
from shoal.model.volumes.locations import OutdatedCopy
from tests.unit.manager.orchestration.nodes.test_shutdowns import report, request_reboot
from tests.unit.manager.orchestration.replication.cluster import GIB, Agent, Cluster


def test_failover_moves_record_claim_and_task_in_one_pass(cluster):
    cluster.cut("n1")
    cluster.decide()
    assert (cluster.roles(), cluster.claims()) == ("n2 (n1)", {"n2"})
    assert [(t.node_id, t.status.state) for t in cluster.tasks()] == [
        ("n2", TaskState.ASSIGNED)
    ]


def test_old_primary_returns_as_the_second_copy(cluster):
    cluster.cut("n1")
    cluster.run()
    task = cluster.tasks()
    cluster.set_node("n1")
    cluster.run()
    assert (cluster.roles(), cluster.tasks()) == ("n2 n1", task)
    assert not cluster.tables.all_keyed(OutdatedCopy)


def test_node_that_only_lost_its_session_stays_the_primary(cluster):
    cluster.set_node("n1", session=False)
    cluster.decide()
    assert cluster.roles() == "n1 n2"


def test_leader_never_drops_a_copy_unasked(cluster):
    cluster.agents["n1"].asks["data"] = None
    cluster.cut("n2")
    cluster.run()
    assert cluster.roles() == "n1 n2"


def test_request_at_an_old_epoch_is_ignored(cluster):
    before = cluster.record()
    cluster.ask(Ask.DROP, node="n2", epoch=before.epoch - 1)
    cluster.run()
    assert cluster.record() == before


def test_drop_of_a_stale_copy_raises_the_epoch(cluster):
    for _ in range(2):
        epoch = cluster.record().epoch
        cluster.ask(Ask.DROP, node="n2")
        cluster.run()
        assert (cluster.roles(), cluster.record().epoch) == ("n1 (n2)", epoch + 1)


def test_promotion_wins_over_the_last_drop_of_a_dead_primary(cluster):
    cluster.ask(Ask.DROP, node="n2")
    cluster.obey()
    cluster.cut("n1", "n2")
    cluster.run()
    cluster.set_node("n2")
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n2 (n1)", "n2")


def test_join_of_a_node_without_a_copy_adds_nobody(cluster):
    cluster.cut("n2")
    cluster.run()
    cluster.ask(Ask.JOIN, node="n3")
    cluster.run()
    assert cluster.roles() == "n1 (n2)"


def test_volume_grows_and_never_shrinks(cluster):
    for size in (4 * GIB, 3 * GIB):
        cluster.ask(Ask.GROW, size=size)
        cluster.run()
        assert cluster.record().size == 4 * GIB


def test_service_waits_if_only_a_stale_copy_is_up(cluster):
    cluster.cut("n2")
    cluster.run()
    cluster.cut("n1")
    cluster.set_node("n2")
    cluster.run(3600)
    assert cluster.roles() == "n1 (n2)"
    assert cluster.place().endswith("that it lacks: shoal volume promote data --node NODE")


@pytest.mark.parametrize("damage", ["incomplete", "unreported"])
def test_unusable_copy_is_not_promoted(cluster, damage):
    cluster.agents["n2"].overrides["data"] = {"is_complete": False}
    cluster.obey()
    if damage == "unreported":
        cluster.put(NodeReplication(id=NodeReplication.id_for("n2")))
    cluster.cut("n1")
    cluster.decide()
    assert cluster.roles() == "n1 n2"


@pytest.mark.parametrize("cause", ["resigns", "incomplete"])
def test_primary_without_a_usable_image_fails_over(cluster, cause):
    cluster.agents["n1"].overrides["data"] = {"is_complete": cause == "resigns"}
    if cause == "resigns":
        cluster.ask(Ask.RESIGN)
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n2 (n1)", "n2")


def test_lost_copy_is_made_anew_after_ten_minutes(cluster):
    cluster.cut("n2")
    cluster.run(590)
    assert cluster.roles() == "n1 (n2)"
    cluster.run(30)
    assert cluster.roles() == "n1 n3"
    cluster.set_node("n2")
    cluster.run()
    assert cluster.holders() == ["n1", "n3"]
    assert not cluster.tables.all_keyed(DiscardedCopy)


def test_failed_copy_on_a_live_node_is_made_anew(cluster):
    cluster.agents["n2"].overrides["data"] = {"state": CopyState.FAILED, "error": "disk full"}
    cluster.ask(Ask.DROP, node="n2")
    cluster.run()
    cluster.agents["n1"].asks.clear()
    cluster.run(600)
    assert cluster.roles() == "n1 n3"


def test_replaced_copy_stays_until_two_others_are_current(cluster):
    cluster.agents["n3"].overrides["data"] = {"is_complete": False}
    cluster.set_node("n2", availability="drain")
    cluster.run(700)
    assert (cluster.roles(), cluster.holders()) == ("n1 (n3)", ["n1", "n2", "n3"])
    cluster.agents["n3"].overrides.clear()
    cluster.run()
    assert cluster.holders() == ["n1", "n3"]


def test_current_copy_is_not_replaced_while_the_primary_is_down(cluster):
    cluster.cut("n1", "n2")
    cluster.run(3600)
    assert cluster.roles() == "n1 n2"


@pytest.mark.parametrize(("removed", "roles"), [("n1", "n2 n3"), ("n2", "n1 n3")])
def test_removed_node_is_replaced_at_once(cluster, removed, roles):
    cluster.drop(removed)
    cluster.run()
    assert (cluster.roles(), cluster.place()) == (roles, roles[:2])


def test_second_copy_is_made_when_a_node_is_added():
    cluster = Cluster(2)
    cluster.deploy()
    cluster.drop("n2")
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n1", "n1")
    cluster.agents["n3"] = Agent()
    cluster.set_node("n3")
    cluster.run()
    assert cluster.roles() == "n1 n3"


def test_drain_swaps_the_roles_and_both_stay_current(cluster):
    cluster.agents["n2"].asks["data"] = None
    cluster.set_node("n1", availability="drain")
    cluster.run()
    assert (cluster.roles(), cluster.place(), cluster.claims()) == ("n2 n1", "n2", {"n2"})
    cluster.set_node("n1")
    cluster.run(3600)
    assert cluster.roles() == "n2 n1"


def test_swap_waits_for_the_primary(cluster):
    cluster.agents["n1"].asks["data"] = None
    assert cluster.request(Action.MOVE, node="n2") == "open"
    assert cluster.place() == "waits for replicated volume data: it moves to host-n2"
    assert cluster.roles() == "n1 n2"


def test_swap_is_cancelled_when_the_successor_fails(cluster):
    cluster.agents["n1"].asks["data"] = None
    cluster.request(Action.MOVE, node="n2")
    cluster.cut("n2")
    cluster.run()
    assert (cluster.record().successor, cluster.place()) == (None, "n1")
    assert "is down" in cluster.outcome()


def test_volume_leaves_two_drained_nodes(cluster):
    for node in ("n1", "n2"):
        cluster.set_node(node, availability="drain")
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n3 n1", "n3")


def test_volume_follows_changed_constraints(cluster):
    cluster.deploy(placement=Placement(constraints=("node.labels.is==n3",)))
    assert (cluster.roles(), cluster.place()) == ("n3 n1", "n3")


def test_drained_copy_is_promoted_only_to_make_a_new_one(cluster):
    cluster.set_node("n2", availability="drain")
    cluster.cut("n1")
    cluster.run(590)
    assert cluster.roles() == "n1 n2"
    cluster.run(30)
    assert (cluster.roles(), cluster.place()) == ("n3 n2", "n3")


def test_service_with_a_plain_volume_gets_its_primary_back(cluster):
    cluster.deploy(plain="cache")
    cluster.cut("n1")
    cluster.run(700)
    assert cluster.record().primary == "n2"
    cluster.set_node("n1")
    cluster.run()
    assert (cluster.record().primary, cluster.place()) == ("n1", "n1")


def test_volumes_that_share_services_fail_over_together_or_not_at_all(cluster):
    cluster.deploy("web", "data logs")
    cluster.deploy("cron", "logs more")
    cluster.ask(Ask.DROP, "more", node="n2")
    cluster.run()
    cluster.cut("n1")
    cluster.run()
    assert cluster.roles() == "n1 n2"
    cluster.agents["n1"].asks.clear()
    cluster.set_node("n1")
    cluster.run()
    cluster.cut("n1")
    cluster.run()
    assert [cluster.place(name) for name in ("db", "web", "cron")] == ["n2"] * 3


def test_volumes_on_different_nodes_meet_for_a_new_service():
    cluster = Cluster(4)
    cluster.deploy()
    cluster.deploy("other", "logs")
    assert (cluster.roles(), cluster.roles("logs")) == ("n1 n2", "n2 n3")
    cluster.deploy("both", "data logs")
    assert cluster.roles() == cluster.roles("logs")
    assert cluster.record().is_redundant
    assert {cluster.place(name) for name in ("db", "other", "both")} == {
        cluster.record().primary
    }


@pytest.mark.parametrize("labels", [{PIN_VOLUMES: "false"}, {ABANDON_VOLUMES: "host-n1"}])
def test_no_label_starts_a_task_without_its_data(cluster, labels):
    cluster.cut("n2")
    cluster.deploy(volumes="", plain="data", labels=labels)
    cluster.cut("n1")
    cluster.run()
    assert cluster.place().startswith("waits for volume data on host-n1 (node is down)")


def test_replicas_all_run_on_the_primary(cluster):
    cluster.deploy(replicas=3)
    cluster.cut("n1")
    cluster.run()
    assert [task.node_id for task in cluster.tasks()] == ["n2"] * 3


def test_node_without_space_is_not_chosen_as_a_replacement(cluster):
    cluster.agents["n3"].report = replace(cluster.agents["n3"].report, free_bytes=GIB)
    cluster.cut("n2")
    cluster.run(3600)
    assert cluster.roles() == "n1 (n2)"


def test_copies_of_a_lost_node_do_not_overbook_its_replacement():
    cluster = Cluster(2)
    names = [f"data{number}" for number in range(3)]
    for name in names:
        cluster.deploy(f"db-{name}", name)
    cluster.agents["n3"] = spare = Agent()
    spare.report = replace(spare.report, free_bytes=5 * GIB)
    spare.overrides = {name: {"is_complete": False} for name in names}
    cluster.set_node("n3")
    cluster.drop("n2")
    cluster.run()
    assert sorted(map(cluster.roles, names)) == ["n1", "n1 (n3)", "n1 (n3)"]


def test_full_disk_does_not_prevent_a_failover_or_a_swap(cluster):
    for agent in cluster.agents.values():
        agent.report = replace(agent.report, free_bytes=0)
    cluster.cut("n1")
    cluster.run()
    cluster.set_node("n1")
    cluster.run()
    assert cluster.request(Action.MOVE, node="n1") == "done"
    assert (cluster.roles(), cluster.place()) == ("n1 n2", "n1")


def test_host_that_joins_again_under_a_new_id_deletes_its_old_copy(cluster):
    cluster.drop("n2")
    cluster.run()
    cluster.agents["n4"] = cluster.agents.pop("n2")
    cluster.set_node("n4")
    cluster.run()
    assert (cluster.roles(), cluster.holders()) == ("n1 n3", ["n1", "n3"])


def test_last_copy_can_be_promoted_after_its_host_joins_again(cluster):
    cluster.drop("n1")
    cluster.drop("n2")
    cluster.agents["n4"] = cluster.agents.pop("n1")
    cluster.set_node("n4")
    cluster.run()
    assert cluster.place().startswith("waits for volume data on host-n1 (node was removed)")
    assert cluster.request(Action.PROMOTE, node="n4") == "done"
    assert (cluster.roles(), cluster.place()) == ("n4 n3", "n4")


def test_shutdown_swaps_the_roles_and_is_done_once_the_task_runs(cluster):
    cluster.agents["n1"].asks["data"] = None
    request_reboot(cluster, "n1")
    cluster.run()
    assert not moves_are_done(cluster.tables, "n1")
    del cluster.agents["n1"].asks["data"]
    cluster.agents["n2"].asks["data"] = None
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n2 n1", "n2")
    assert moves_are_done(cluster.tables, "n1")


def add_managers(cluster, *names):
    for name in names:
        cluster.set_node(name, role=NodeRole.MANAGER, manager=ManagerInfo(addr=name))
    cluster.run()


@pytest.mark.parametrize(
    ("managers", "leaving", "roles"),
    [
        (["n2"], "n2", "n1 (n2)"),
        (["n1"], "n1", "n2 (n1)"),
        (["n2", "n3"], "n2", "n1 (n2)"),
        (["n3"], "n2", "n1 n2"),
        (["n1", "n2", "n3"], "n2", "n1 n2"),
    ],
)
def test_copy_of_a_node_that_takes_the_quorum_along_is_stale_until_it_is_back(
    cluster, managers, leaving, roles
):
    add_managers(cluster, *managers)
    report(cluster, leaving, shuts_down=True)
    cluster.run()
    assert (cluster.roles(), cluster.place()) == (roles, roles[:2])
    assert cluster.tables.keyed(NodeShutdown, leaving).stage is Stage.RELEASED
    report(cluster, leaving, "b2")
    cluster.run()
    assert cluster.record().is_redundant


def test_only_manager_stays_until_the_primary_has_saved_the_drop(cluster):
    add_managers(cluster, "n2")
    primary = cluster.agents["n1"]
    primary.asks["data"], primary.apply = None, lambda _: None
    report(cluster, "n2", shuts_down=True)
    cluster.run()
    assert cluster.roles() == "n1 (n2)"
    assert not moves_are_done(cluster.tables, "n2")
    del primary.apply
    cluster.run(2)
    assert moves_are_done(cluster.tables, "n2")


def test_both_copies_stay_current_if_both_nodes_shut_down(cluster):
    add_managers(cluster, "n2")
    cluster.agents["n1"].asks["data"] = None  # it asks only about a silent copy
    for node in ("n1", "n2"):
        report(cluster, node, shuts_down=True)
    cluster.run()
    assert cluster.roles() == "n1 n2"
    assert moves_are_done(cluster.tables, "n2")


def test_shutdown_makes_no_new_copy_if_the_second_one_is_away(cluster):
    cluster.cut("n2")
    cluster.run()
    request_reboot(cluster, "n1")
    cluster.run()
    assert (cluster.roles(), cluster.place()) == ("n1 (n2)", "n1")
    assert moves_are_done(cluster.tables, "n1")
