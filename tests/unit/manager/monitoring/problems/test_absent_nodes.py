"""Only a node that is down, and is not refused for its newer state, is offered for removal."""

import pytest
from msgspec.structs import replace

from shoal.model.assignment import Stamp
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import ManagerInfo
from shoal.model.problems.earlier_state import FORCE_COMMAND, NodeAhead
from shoal.model.states import NodeState
from shoal.model.stored_causes import Why
from tests.builders import at, make_cluster, make_node
from tests.unit.manager.monitoring.problems.test_diagnosis import (
    bound_to,
    manager,
    problems,
    waiting,
)

DOWN = make_node("w1", state=NodeState.DOWN, session=False)
RECONNECTING = replace(make_node("w1", session=False), lost_since=at(9))


def ahead(*managers: str, incarnation: int = 1) -> NodeAhead:
    applied = Stamp(incarnation=1, epoch=5, revision=900)
    return NodeAhead(
        id=NodeAhead.id_for("w1"), applied=applied, incarnation=incarnation, managers=managers
    )


def commands(problem) -> str:
    return "\n".join(action.command for action in problem.actions)


@pytest.mark.parametrize("node", [DOWN, RECONNECTING])
def test_node_with_newer_state_gets_the_cause_and_the_command_instead_of_removal(node):
    (problem,) = problems(make_cluster(), manager("m1"), node, ahead("m1"))
    assert (problem.severity, problem.hosts) == ("error", ("host-w1",))
    assert "VM snapshot" in problem.title
    assert "older releases may start on newer data" in problem.reason
    assert commands(problem).endswith(FORCE_COMMAND)
    assert len(problem.actions) == 1


def test_service_that_waits_for_a_refused_node_belongs_to_its_problem():
    (problem,) = problems(make_cluster(), manager("m1"), DOWN, ahead("m1"), *waiting_for_w1())
    assert (problem.severity, problem.services) == ("critical", ("on-w1",))


def waiting_for_w1():
    service = bound_to("w1")
    return service, waiting(service, "no suitable node (1 of 1: constraint node.id==w1)")


def test_refusal_counts_only_from_most_managers_and_until_a_new_cluster_is_forced():
    three = (make_cluster(), *map(manager, ("m1", "m2", "m3")), DOWN)
    assert [p.id for p in problems(*three, ahead("m1", "m2"))] == ["earlier-state"]
    assert [p.id for p in problems(*three, ahead("m1"))] == ["host/w1"]
    assert [p.id for p in problems(*three, ahead("m1", "m2", incarnation=0))] == ["host/w1"]


@pytest.mark.parametrize("role", [None, ManagerInfo()])
def test_node_that_has_just_lost_its_session_is_reconnecting(role):
    (problem,) = problems(replace(RECONNECTING, manager=role))
    assert (problem.severity, problem.title) == ("warning", "Node host-w1 is reconnecting")
    assert "nothing can be changed" not in problem.reason
    assert commands(problem) == "shoal node ls"


@pytest.mark.parametrize("why", [Why.NO_RESPONSE(), Why.MASS_SILENCE(detail="it waits")])
def test_node_whose_host_is_silent_is_not_offered_for_removal_until_it_is_down(why):
    (silent,) = problems(replace(RECONNECTING, message=why.text))
    assert (silent.severity, silent.title) == ("error", "Node host-w1 does not respond")
    assert "shoal node" not in commands(silent)
    (down,) = problems(DOWN)
    assert down.id == silent.id
    assert "shoal node rm host-w1" in commands(down)


def test_restarting_node_is_a_warning_that_names_the_limit_and_both_ways_on():
    record = NodeRestart(id=NodeRestart.id_for("w1"))
    (problem,) = problems(make_cluster(), manager("m1"), RECONNECTING, record)
    assert (problem.severity, problem.title) == ("warning", "Shoal is restarting on host-w1")
    assert "keeps its tasks for 5 minutes" in problem.reason
    assert "systemctl start shoal" in commands(problem)
    assert "shoal node drain host-w1" in commands(problem)


def too_old(node):
    engine = replace(node.description.engine, plugins=())
    return replace(node, description=replace(node.description, engine=engine))


@pytest.mark.parametrize("node", [DOWN, make_node("w1")], ids=["refused", "admitted"])
def test_node_that_is_too_old_is_one_problem_whose_first_action_is_the_upgrade(node):
    (problem,) = problems(make_cluster(), manager("m1"), too_old(node))
    assert "needs an upgrade of Shoal" in problem.title
    assert problem.actions[0].command == (
        "ssh root@10.9.0.1 systemctl stop shoal && shoal cluster upgrade root@10.9.0.1"
    )
    assert "systemctl restart" not in commands(problem)
