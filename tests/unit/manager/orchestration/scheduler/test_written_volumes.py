"""An app's single replica stays with the anonymous volumes that it has written to."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.api.live.drain_forecast import drain_forecast
from manager.monitoring.node_ties import NodeTies
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_state import standing_of
from manager.monitoring.problems.volumes import START_EMPTY, volume_actions
from manager.volumes import moves as volume_moves
from shoal.model.ids import NodeID
from shoal.model.shoal_labels import (
    ABANDON_VOLUMES,
    OF_SERVICES,
    PIN_VOLUMES,
    UNPIN_PATHS,
    label_correction,
)
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import VolumeClaim
from shoal.model.volumes.written_volumes import AppImageVolumes, NodeWrittenVolumes
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST, on
from tests.unit.manager.orchestration.scheduler.test_volume_copies import APP, Cluster

DEPLOYED = AppImageVolumes(id=AppImageVolumes.id_for("shop"))


class Shop(Cluster):
    """The task of `db` has these anonymous volumes on n2."""

    def __init__(self, volumes: str = "", **names: str) -> None:
        super().__init__()
        self.volumes = volumes
        self.change(placement=on("n2"))
        self.deployed_by("shoal deploy")
        self.put(DEPLOYED)
        self.task_has(**names)
        self.change()
        assert self.places() == ["n2"]

    def change(self, labels: dict[str, str] | None = None, **more) -> None:
        self.deploy(volumes=self.volumes, labels=APP | (labels or {}), **more)

    def writes(self, *names: str, node: str = "n2") -> None:
        self.put(NodeWrittenVolumes(id=NodeWrittenVolumes.id_for(node), names=names))
        self.settle()

    def without(self, node: str) -> str:
        self.set_node(node, state=NodeState.DOWN)
        return self.places()[0]


@pytest.fixture
def shop() -> Shop:
    made = Shop(db="a1", logs="a2")
    made.writes("a1")
    return made


@pytest.mark.parametrize("change", [{"state": NodeState.DOWN}, {"availability": "drain"}])
def test_task_waits_for_the_node_with_its_written_volume(shop: Shop, change) -> None:
    shop.set_node("n2", **change)
    assert shop.places()[0].startswith("waits for volume a1 (/db) on host-n2 (node is ")
    *_, last = volume_actions(shop.tables, shop.wanted()[0])
    assert last.label == START_EMPTY
    assert f"add `{ABANDON_VOLUMES}=host-n2` to `services.db.deploy.labels`" in last.note
    shop.set_node("n2")
    assert shop.places() == ["n2"]
    assert (shop.claimed(), shop.outdated()) == ({"n2": ["a1", "a2"]}, {})


def test_problem_of_the_lost_node_has_the_command_to_start_empty(shop: Shop) -> None:
    shop.without("n2")
    shop.wait(300)
    standings = [standing_of(shop.tables, service) for service in shop.tables.services()]
    problems = diagnose(shop.tables, standings, Facts(now=shop.now))
    (lost,) = [problem for problem in problems if problem.id == "host/n2"]
    commands = {action.label: action.command or action.note for action in lost.actions}
    restore = "If you saved volume /db of db with `shoal volume backup`, restore that file"
    assert commands[restore] == "shoal volume restore a1 FILE"
    start_empty = commands["Start db elsewhere with empty volumes, without its data"]
    assert f"add `{ABANDON_VOLUMES}=host-n2` to `services.db.deploy.labels`" in start_empty


def test_drain_stops_a_pinned_task_whatever_its_update_order(shop: Shop) -> None:
    shop.change(update=START_FIRST)
    shop.settle()
    shop.set_node("n2", availability="drain")
    (place,) = shop.places()
    assert place.startswith("waits for volume a1")


def test_task_that_has_not_written_leaves_its_node() -> None:
    assert Shop(db="a1").without("n2") == "n1"


@pytest.mark.parametrize("path", ["tmp", "var/cache/nginx", "run/app"])
def test_temporary_path_does_not_pin(path: str) -> None:
    shop = Shop(**{path: "a1"})
    shop.writes("a1")
    assert shop.without("n2") == "n1"


def test_pin_begins_with_the_next_deploy_and_restarts_nothing() -> None:
    shop = Shop(db="a1")
    shop.drop(DEPLOYED.id)
    shop.writes("a1")
    assert not shop.tables.all_keyed(VolumeClaim)
    before = shop.wanted()
    shop.put(DEPLOYED)
    shop.settle()
    assert shop.wanted() == before
    assert shop.without("n2").startswith("waits for volume a1")


@pytest.mark.parametrize(
    "change",
    [
        {"labels": {PIN_VOLUMES: "false"}},
        {"labels": {UNPIN_PATHS: "/x, /db/"}},
        {"replicas": 2},
    ],
)
def test_label_or_second_replica_ends_the_wait(shop: Shop, change) -> None:
    assert shop.without("n2").startswith("waits")
    shop.change(**change)
    assert set(shop.places()) <= {"n1", "n3"}
    assert not shop.tables.all_keyed(VolumeClaim)


def test_unpinned_path_is_kept_in_updates_and_other_volumes_still_pin() -> None:
    shop = Shop("data", db="a1", logs="a2")
    shop.writes("a1", "a2")
    shop.change({UNPIN_PATHS: "/logs"})
    assert shop.claimed() == {"n2": ["data", "a1", "a2"]}
    assert shop.without("n2").startswith("waits for volume data, a1 (/db) on host-n2")


@pytest.mark.parametrize("value", ["", "true", "data", "/a,b"])
def test_label_takes_only_paths(value: str) -> None:
    assert "expected the container paths" in label_correction(UNPIN_PATHS, value, OF_SERVICES)


def test_abandoned_volume_stays_as_a_copy_to_which_the_service_can_return(shop: Shop) -> None:
    shop.without("n2")
    shop.change({ABANDON_VOLUMES: "host-n2"})
    assert shop.places() == ["n1"]
    shop.task_has(db="b1")
    shop.writes("b1", node="n1")
    shop.set_node("n2")
    assert shop.outdated() == {"n2": ["a1", "a2"]}
    shop.transfer("a1", "", "n2")
    assert shop.places() == ["n2"]
    assert [claim.volume for claim in shop.tables.all_keyed(VolumeClaim)] == ["a1"]


def test_moved_volume_pins_to_its_new_node_before_that_reports_a_write() -> None:
    shop = Shop(db="a1")
    shop.writes("a1")
    shop.set_node("n2", availability="drain")
    assert "shoal volume move a1 --node host-n2 --to NODE" in shop.places()[0]
    shop.transfer("a1", "n2", "n3")
    assert shop.places() == ["n3"]
    shop.task_has(db="a1")
    shop.set_node("n2")
    assert shop.without("n3").startswith("waits for volume a1 (/db) on host-n3")


def test_move_of_one_anonymous_volume_takes_the_others(shop: Shop) -> None:
    (place,) = volume_moves.places_of(shop.tables, "a1")
    assert (place.node_id, place.anonymous) == ("n2", ("a1", "a2"))


def test_task_follows_its_volume_when_the_removed_host_joins_again(shop: Shop) -> None:
    node = shop.tables.node(NodeID("n2"))
    shop.drop("n2")
    assert "on host-n2 (node was removed)" in shop.places()[0]
    shop.put(replace(node, id=NodeID("n4")))
    assert shop.claimed() == {"n4": ["a1", "a2"]}
    shop.reports("n4", local=("a1", "a2"))
    assert shop.places() == ["n4"]
    shop.task_has(db="a1", logs="a2")
    assert (shop.claimed(), shop.outdated()) == ({"n4": ["a1", "a2"]}, {})
    assert shop.without("n4").startswith("waits for volume a1")


def test_claim_ends_with_its_service_also_while_the_node_is_down(shop: Shop) -> None:
    shop.reports("n2", local=("a1", "a2"))
    shop.without("n2")
    shop.remove()
    shop.settle()
    assert not shop.tables.all_keyed(VolumeClaim)


def test_status_names_the_written_path_and_its_label(shop: Shop) -> None:
    (tie,) = NodeTies(shop.tables).of(shop.wanted()[0], NodeID("n2"))
    assert tie.reason.startswith("its data in /db is there")
    assert tie.fix.endswith(f"{UNPIN_PATHS}=/db")


def test_drain_forecast_does_not_excuse_a_service_with_a_written_volume(
    shop: Shop,
) -> None:
    node = shop.tables.node(NodeID("n2"))
    forecast = drain_forecast(shop.tables, node, shop.now, shop.ids)
    (risk,) = forecast.risks
    assert "its data in /db is there" in risk.message
    assert risk.message.endswith("shoal volume move a1 --to NODE")
    assert not forecast.staying


def test_task_of_an_update_during_a_network_cut_waits_for_the_old_one(shop: Shop) -> None:
    (old,) = shop.wanted()
    shop.without("n2")
    shop.change(image="app:2")
    shop.settle()
    shop.set_node("n2")
    for _ in range(3):
        shop.wait(20)
        while shop.decide() + shop.obey(only=lambda task: task.id != old.id):
            running = (t for t in shop.tables.tasks() if t.status.state is TaskState.RUNNING)
            assert [task.id for task in running] == [old.id]
    assert shop.places() == ["n2"]
    assert shop.wanted()[0].id != old.id


def test_service_that_mounts_the_volume_by_name_waits_for_the_removed_one(shop: Shop) -> None:
    (old,) = shop.wanted()
    shop.remove()
    shop.deploy("renamed", volumes="a1", placement=on("n2"))
    shop.decide()
    assert shop.wanted("renamed")[0].status.err.startswith(f"waits for task {old.id} of")
    assert shop.places("renamed") == ["n2"]


def test_prepared_task_starts_when_the_removed_one_leaves_its_volume(shop: Shop) -> None:
    (old,) = shop.wanted()
    shop.deploy("other", volumes="", placement=on("n2"))
    shop.settle()
    shop.deploy("other", volumes="a1", placement=on("n2"))
    shop.decide()
    shop.remove()
    while shop.decide() + shop.obey(only=lambda task: task.id != old.id):
        pass
    assert shop.wanted("other")[0].desired_state is TaskState.READY
    shop.settle(timedelta())
    assert shop.wanted("other")[0].status.state is TaskState.RUNNING
