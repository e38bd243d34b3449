"""The warning before the cluster's root CA expires."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.ca.authority import ClusterAuthority
from manager.ca.rotation_steps import root_expiry, single_root_trust
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from shoal.model.api.problems import Problem, Severity
from shoal.model.states import RotationStep
from tests.builders import START, make_cluster, make_node, tables

CA = ClusterAuthority.create(START)
END = CA.root.not_valid_after_utc
CLUSTER = make_cluster(root_ca=CA.roots_pem.decode(), trust=single_root_trust(CA.root))


def problems(days_left: float, *objects) -> list[Problem]:
    facts = Facts(now=END - timedelta(days=days_left), root_expiry=root_expiry(CLUSTER))
    found = diagnose(tables(*objects), (), facts)
    return [problem for problem in found if problem.id == "root-ca"]


@pytest.mark.parametrize(
    ("days_left", "severities"),
    [(31, []), (29, [Severity.WARNING]), (6, [Severity.ERROR]), (-1, [Severity.ERROR])],
)
def test_warning_becomes_an_error_while_the_cluster_still_works(days_left, severities) -> None:
    assert [problem.severity for problem in problems(days_left, CLUSTER)] == severities


def test_warning_gives_the_date_and_the_rotation() -> None:
    (problem,) = problems(20, CLUSTER)
    assert problem.title == f"The cluster's root CA expires on {END:%Y-%m-%d}"
    assert problem.actions[0].command == "docker swarm ca --rotate"


def test_unfinished_rotation_names_the_nodes_that_it_waits_for() -> None:
    following = ClusterAuthority.create(END).roots_pem.decode()
    cluster = replace(CLUSTER, next_root=following, rotation=RotationStep.TRUST, trust="both")
    done, late = make_node("n1", trust="both"), make_node("n2", trust=CLUSTER.trust)
    (problem,) = problems(20, cluster, done, late)
    assert problem.hosts == (late.name,)
    assert f"A rotation is in progress, and waits for {late.name}" in problem.reason
    assert not any("--rotate" in action.command for action in problem.actions)
