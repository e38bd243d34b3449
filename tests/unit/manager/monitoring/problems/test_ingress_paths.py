"""Problems from the nodes' checks of the ingress. Traefik runs on n1 to n3."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.monitoring.alerts.rules import unknown_causes
from manager.monitoring.firewall_findings import FirewallFindings
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.node_checks.ingress_checks import (
    FailedCheck,
    FirewallFinding,
    IngressReport,
    PathPart,
)
from shoal.model.api.problems import Problem, is_alerted
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.settings import SETTINGS
from shoal.model.objects import TakenPort
from shoal.model.states import NodeState, TaskState
from tests.builders import at, make_node, make_service, make_task, tables
from tests.unit.manager.ingress.apps import labelled
from tests.unit.manager.monitoring.problems.test_diagnosis import problems
from tests.unit.manager.monitoring.problems.test_ingress_problems import PROXY, ROUTE

NODES = ("n1", "n2", "n3")
WEB = make_service("web", labelled("web", "a.test:80"))
SHOP = make_service("shop", labelled("shop", "b.test:80"))
TASK = make_task("t1", WEB, node="n2", addresses=("10.0.2.1",))
CLUSTER = (
    *map(make_node, NODES),
    *(make_task(f"traefik-{node}", PROXY, node=node, slot=0) for node in NODES),
    *(PROXY, WEB, SHOP, TASK),
    make_task("t2", SHOP, node="n2", addresses=("10.0.2.2",)),
)
TO_WEB = FailedCheck(step=PathPart.TASK, address="10.0.2.1", port=80, since=at(30))
TO_SHOP = replace(TO_WEB, address="10.0.2.2")
REFUSED = replace(TO_WEB, is_refused=True)
OWN_PORT = FailedCheck(step=PathPart.PORT, port=443, since=at(30))
TO_N2 = FailedCheck(step=PathPart.PEER, address="n2", port=443, since=at(30))
FINDING = FirewallFinding("a chain drops packets", "accept them")


def usage(*failed: FailedCheck, reached: tuple[str, ...] = (), **more: Any) -> HostUsage:
    return HostUsage(ingress=IngressReport(failed=failed, reached_nodes=reached), **more)


def found(usages: dict[str, HostUsage], *changed: Any, **facts: Any) -> list[Problem]:
    objects = {(type(each), each.id): each for each in (*CLUSTER, *changed)}
    every = problems(*objects.values(), now=100, usages=usages, **facts)
    return [problem for problem in every if problem.kind == "route"]


def test_node_that_drops_all_is_one_problem_with_the_finding_of_doctor() -> None:
    others = usage(TO_WEB, TO_SHOP, TO_N2)
    usages = {"n1": others, "n2": usage(OWN_PORT, TO_WEB, TO_SHOP), "n3": others}
    (problem,) = found(usages, firewalls={"n2": [FINDING]})
    assert (problem.id, problem.severity) == ("ingress-path/n2", "critical")
    assert problem.title == "The ingress on host-n2 does not answer"
    assert (problem.services, problem.since) == (("shop", "web"), at(30))
    assert (
        "`shoal doctor` finds that a chain drops packets. Fix: accept them." in problem.reason
    )
    assert is_alerted(problem)


def test_unreached_tasks_are_blamed_on_the_node_that_the_failures_share() -> None:
    (problem,) = found({"n1": usage(TO_WEB), "n3": usage(TO_WEB)})
    assert (problem.id, problem.severity) == ("ingress-path/n2", "error")
    assert problem.title == "The ingress on host-n1 and host-n3 cannot reach a.test"
    moved = make_task("t2", SHOP, node="n3", addresses=("10.0.2.2",))
    assert [p.id for p in found({"n1": usage(TO_WEB, TO_SHOP)}, moved)] == ["ingress-path/n1"]


def test_node_with_a_finding_is_blamed_first() -> None:
    (problem,) = found({"n1": usage(TO_WEB)}, firewalls={"n1": [FINDING]})
    assert problem.hosts == ("host-n1",)


@pytest.mark.parametrize(
    ("step", "words"),
    [(PathPart.TRAEFIK, "does not answer"), (PathPart.ROUTES, "outdated routes")],
)
def test_fault_of_traefik_itself_offers_its_logs(step: PathPart, words: str) -> None:
    (problem,) = found({"n1": usage(FailedCheck(step=step, since=at(30)))})
    assert words in problem.title
    assert "shoal-ingress" in problem.actions[-1].command


def test_step_of_a_later_version_is_ignored() -> None:
    assert not found({"n1": usage(FailedCheck(step="new", since=at(30)))})


def test_program_that_stopped_listening_is_a_problem_of_its_service() -> None:
    (problem,) = found(dict.fromkeys(NODES, usage(REFUSED)))
    assert (problem.id, problem.severity) == ("closed-port/web", "critical")


def test_failing_requests_and_failing_checks_are_one_problem() -> None:
    for check, expected in ((REFUSED, "requests/web"), (TO_WEB, "ingress-path/n2")):
        assert [p.id for p in found({"n1": usage(check, failing_routes=(ROUTE,))})] == [
            expected
        ]


@pytest.mark.parametrize(
    "change",
    [
        replace(TASK, desired_state=TaskState.SHUTDOWN),
        make_task("t1", WEB, node="n2", addresses=("10.0.2.9",)),
        make_node("n2", state=NodeState.DOWN),
        make_node("n1", state=NodeState.DOWN),
        make_task("traefik-n1", PROXY, node="n1", slot=0, state=TaskState.STARTING),
    ],
)
def test_failure_does_not_count_unless_both_ends_should_serve(change: Any) -> None:
    assert not found({"n1": usage(TO_WEB)}, change)


def test_reports_count_neither_from_a_silent_node_nor_without_an_ingress() -> None:
    assert not found({"n1": usage(OWN_PORT)}, silent=frozenset({"n1"}))
    assert not problems(usages={"n1": usage(OWN_PORT)})


def test_causes_with_their_own_problem_are_not_repeated() -> None:
    cut = {
        "n1": usage(TO_WEB, unreachable_nodes=("n2",)),
        "n2": usage(unreachable_nodes=("n1",)),
    }
    assert not found(cut)
    taken = make_node("n1", taken_ports=(TakenPort(protocol="tcp", port=443, reason="nginx"),))
    assert not found({"n1": usage(OWN_PORT)}, taken)


def test_port_that_no_other_node_reaches_is_a_problem_unless_a_proxy_is_in_front() -> None:
    (problem,) = found({"n1": usage(TO_N2)})
    assert problem.title == "The ingress on host-n2 does not answer"
    assert not found({"n1": usage(TO_N2), "n3": usage(reached=("n2",))})
    proxies = FrontProxies(id=FrontProxies.id_for(SETTINGS), trusted=("192.0.2.0/24",))
    assert not found({"n1": usage(TO_N2)}, proxies)
    assert not found({"n1": usage(TO_N2)}, make_task("traefik-n2", PROXY, node="n2", since=95))


def test_node_that_only_forwards_is_not_blamed_for_the_ingress_node() -> None:
    ended = make_task("traefik-n2", PROXY, node="n2", state=TaskState.SHUTDOWN)
    assert "ingress-path/n2" in [p.id for p in found({"n1": usage(TO_N2)}, ended)]
    assert [p.id for p in found({"n1": usage(TO_N2, OWN_PORT)}, ended)] == ["ingress-path/n1"]


def test_alert_stays_while_its_node_is_lost() -> None:
    view = tables(make_node("n2", state=NodeState.DOWN))
    assert "ingress-path/n2" in unknown_causes(view, ())


async def test_only_suspected_nodes_are_asked_for_findings_and_old_ones_have_none() -> None:
    asked = []

    async def ask(node: str, *_: object) -> tuple[int, bytes]:
        asked.append(node)
        return (200, b'[{"Says": "a", "Helps": "b"}]') if node == "n2" else (404, b"")

    findings = FirewallFindings(tables(*CLUSTER), ask)
    await findings.update(dict.fromkeys(NODES, usage()), NODES)
    assert not asked
    for _ in range(2):
        await findings.update({"n1": usage(TO_WEB)}, NODES)
    assert sorted(asked) == ["n1", "n2"]
    assert findings.found == {"n2": [FirewallFinding("a", "b")]}
    await findings.update({"n1": usage()}, NODES)
    assert not findings.found
