"""Rule 9 on the managers: a copy whose generation has fallen is not used without a person."""

import pytest
from msgspec.structs import replace

from manager.api.engine.wire.events import event_message
from manager.dispatcher.assignments.replication import assigned_replication
from manager.monitoring.problems.replicated_volumes import replication_problems
from shoal.model.api.problems import ProblemKind
from shoal.model.changes import Event
from shoal.model.replication.history import ChosenCopy, Generation, NodeHistories
from shoal.model.replication.reports import Ask
from shoal.model.replication.requests import Action
from tests.unit.manager.orchestration.replication.cluster import Cluster


def report(cluster: Cluster, node: str, number: int, **more) -> None:
    generation = Generation(epoch=1, number=number)
    cluster.agents[node].histories["data"] = {"generation": generation, **more}


@pytest.fixture
def cluster() -> Cluster:
    found = Cluster(2)
    found.deploy()
    for node in found.agents:
        report(found, node, 9)
    found.run()
    assert found.roles() == "n1 n2"
    return found


def test_older_secondary_is_not_promoted_and_the_problem_says_what_is_lost(cluster) -> None:
    report(cluster, "n2", 3)
    cluster.obey()
    cluster.cut("n1")
    cluster.run()

    assert cluster.record().primary == "n1"
    (problem,) = replication_problems(cluster.tables)
    assert problem.kind is ProblemKind.VOLUME_UNAVAILABLE
    assert "the disk of host-n2 has returned to an earlier state" in problem.reason
    assert "bring host-n1 back, which loses nothing" in problem.reason
    assert "--node host-n2`, which loses the writes since the snapshot" in problem.reason


def test_older_primary_is_replaced_instead_of_dropping_the_newer_copy(cluster) -> None:
    report(cluster, "n1", 3)
    cluster.ask(Ask.DROP, node="n2")
    cluster.run()

    assert cluster.place() == "n2"


def test_older_primary_waits_for_the_newer_copy_until_a_person_chooses_it(cluster) -> None:
    report(cluster, "n1", 3)
    cluster.obey()
    cluster.cut("n2")
    cluster.run()
    assert cluster.roles() == "n1 n2"
    assert assigned_replication(cluster.tables)["n1"].histories[0].missed.number == 9
    (problem,) = replication_problems(cluster.tables)
    assert problem.actions[-1].command == "shoal volume promote data --node host-n1"

    assert cluster.request(Action.PROMOTE, node="n1") == "done"

    assert cluster.roles() == "n1 (n2)"
    (history,) = assigned_replication(cluster.tables)["n1"].histories
    assert (history.chosen_epoch, history.missed) == (cluster.record().epoch, None)
    cluster.remove()
    assert cluster.request(Action.REMOVE) == "done"
    assert not cluster.tables.all_keyed(ChosenCopy)


@pytest.mark.parametrize(("availability", "primary"), [("active", "n2"), ("pause", "n1")])
def test_restarted_primary_gives_way_to_a_running_copy_that_can_take_over(
    cluster, availability, primary
) -> None:
    cluster.set_node("n2", availability=availability)
    report(cluster, "n1", 9, prefers_other=True)
    cluster.ask(Ask.DROP, node="n2")
    cluster.run()

    assert cluster.record().primary == primary


@pytest.mark.parametrize("later", [{}, {"generation": Generation(epoch=2)}])
def test_copy_takes_over_after_a_downgrade_or_once_it_has_caught_up(cluster, later) -> None:
    report(cluster, "n2", 3)
    cluster.run()
    cluster.agents["n2"].histories["data"] = later
    cluster.run()
    assert not list(replication_problems(cluster.tables))

    cluster.cut("n1")
    cluster.run()

    assert cluster.place() == "n2"


def test_return_to_a_snapshot_is_one_event_of_the_node(cluster) -> None:
    before = cluster.tables.keyed(NodeHistories, "n2")
    report(cluster, "n2", 3)
    cluster.run()
    after = cluster.tables.keyed(NodeHistories, "n2")

    message = event_message(Event(before=before, after=after))

    assert (message.actor, message.attributes) == ("n2", {"returned-to-snapshot": "data"})
    assert event_message(Event(before=after, after=replace(after))) is None
