"""The floating IP on the managers: refusals, candidates, plans, advice and problems."""

from collections.abc import Mapping
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from manager.backup.take_over import paused_work
from manager.cluster_objects.ingress.floating_ip import FloatingService
from manager.ingress.dns_check import dns_check
from manager.ingress.floating_ip.refusals import check_cluster, check_reports
from manager.ingress.floating_ip.service import (
    candidates,
    floating_ips_at,
    floating_plan,
    keepalived_service,
    keepalived_spec,
)
from manager.ingress.floating_ip.status import floating_status
from manager.ingress.status import ingress_status
from manager.ingress.traefik_service import proxy_spec
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.floating_ip import floating_ip_problems
from manager.monitoring.problems.service_state import standing_of
from manager.state import pauses
from manager.state.view import floating_ip_of
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.keys import describe_key
from manager.store.kv import Put
from shoal.common.deploy_checks.dns_advice import dns_advice
from shoal.common.random_values import SystemIds
from shoal.model.access.privileges import of_service
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Delete
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.floating_ip import (
    ADDRESS_LABEL,
    FLOATING_SERVICE,
    LAN_LABEL,
    FloatingIP,
    FloatingReport,
    Role,
    check_floating_address,
)
from shoal.model.ingress.settings import SETTINGS
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import EPOCH, Node, NodeReport, StoredObject
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import NodeState, TaskState
from tests.builders import START, at, make_node, make_service, make_spec, make_task, tables
from tests.unit.manager.api.manager_api import running_manager

ADDRESS = "192.168.1.50"
RECORD = FloatingIP(id=FloatingIP.id_for(SETTINGS), address=ADDRESS)
PROXY = make_service("proxy", proxy_spec(IngressSpec()))
KEEPALIVED = make_service("keepalived", keepalived_spec(ADDRESS))
PAUSED = PendingTakeOver(id=PendingTakeOver.id_for(PENDING), backup_taken_at=START)
FITS = FloatingReport(lan="192.168.1.2/24", networks=("192.168.1.0/24",), has_keepalived=True)
ELSEWHERE = FloatingReport(networks=("10.1.0.0/16",))


def node(name: str, lan: str = "", **more: Any) -> Node:
    labels = {ADDRESS_LABEL: ADDRESS, LAN_LABEL: lan} if lan else {}
    return make_node(name, labels=labels, **more)


A, B = node("a", "192.168.1.2"), node("b", "192.168.1.3")


@pytest.mark.parametrize(
    "text", ["", "web", "192.168.1.50/24", "1.2.3.4\n", "fd00::1", "127.0.0.2", "224.0.0.18"]
)
def test_address_that_no_ipv4_machine_can_have_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="--floating-ip"):
        check_floating_address(text)


@pytest.mark.parametrize(
    ("stored", "reason"),
    [
        (node("gone", addr=ADDRESS, state=NodeState.DOWN), "address of node host-gone"),
        (PAUSED, "shoal cluster take-over"),
        (make_service("s", replace(make_spec(), name=FLOATING_SERVICE)), "needs the name"),
    ],
)
def test_cluster_that_cannot_have_the_address_refuses_it(stored: Any, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason):
        check_cluster(tables(A, stored), ADDRESS)


@pytest.mark.parametrize(
    ("reports", "reason"),
    [
        ({"a": ELSEWHERE, "b": ELSEWHERE}, "Choose a free address in 10.1.0.0/16"),
        ({"a": ELSEWHERE}, "no response from host-b"),
        ({"a": FITS, "b": replace(FITS, is_own=True)}, "address of node host-b"),
        ({"a": replace(FITS, answered_by="02:00:00:00:00:01")}, "another machine"),
        ({"a": FITS, "b": replace(FITS, has_keepalived=False)}, "host-b: run .*apt-get"),
    ],
)
def test_lan_that_cannot_have_the_address_refuses_it(reports: Any, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason):
        check_reports(ADDRESS, [A, B], [A, B], reports)


def test_own_holder_and_a_node_outside_the_lan_are_no_obstacle() -> None:
    standby = replace(FITS, answered_by="02:00:00:00:00:01", hears_holder=True)
    check_reports(ADDRESS, [A, B], [A, B], {A.id: standby, B.id: ELSEWHERE})


def test_only_admins_may_touch_a_service_of_that_name() -> None:
    assert list(of_service(replace(make_spec(), name=FLOATING_SERVICE)))


def test_address_is_unused_while_the_ingress_is_off_or_the_cluster_paused() -> None:
    assert floating_ip_of(tables(RECORD, PROXY)) == ADDRESS
    assert floating_ip_of(tables(RECORD)) is None
    paused = tables(RECORD, PROXY, PAUSED)
    assert floating_ip_of(paused) is None
    assert floating_status(paused, {}).is_paused
    assert f"the floating IP {ADDRESS}" in paused_work(paused)


def test_plan_tells_a_node_that_it_shuts_down_and_keeps_its_peers() -> None:
    shutdown = NodeShutdown(id=NodeShutdown.id_for(A.id), boot_id="1")
    view = tables(RECORD, PROXY, KEEPALIVED, A, B, node("c"), node("d", "odd"), shutdown)
    first, second = floating_plan(view, A.id), floating_plan(view, B.id)
    assert (first.is_leaving, second.is_leaving) == (True, False)
    assert [one.lan_address for one in second.candidates] == ["192.168.1.2", "192.168.1.3"]


def test_stopping_holder_keeps_the_address_only_if_that_helps() -> None:
    def may_keep(*more: StoredObject) -> bool:
        stopping = make_task("k", KEEPALIVED, node="a", desired_state=TaskState.SHUTDOWN)
        view = tables(RECORD, PROXY, KEEPALIVED, A, node("far"), stopping, *more)
        return floating_plan(view, A.id).may_keep

    traefik = make_task("t", PROXY, node="far")
    assert may_keep(traefik)
    assert not may_keep()
    assert not may_keep(traefik, make_task("next", KEEPALIVED, node="a"))


def test_advice_and_checks_name_the_floating_ip_instead_of_the_nodes() -> None:
    view = tables(RECORD, PROXY, A, B, make_task("t", PROXY, node="a"))
    (advice,) = dns_advice(ingress_status(view))
    assert ADDRESS in advice
    assert A.addr not in advice
    right = dns_check("a.test", {ADDRESS}, [A.addr], floating_ip=ADDRESS)
    assert (right.state, right.message) == ("ok", "")
    for found in (set(), {A.addr}, {"192.0.2.1"}):
        assert ADDRESS in dns_check("a.test", found, [A.addr], floating_ip=ADDRESS).message
    assert (floating_ips_at(view, A), floating_ips_at(view, B)) == ((ADDRESS,), ())


def test_restore_pauses_the_address_but_keeps_its_service() -> None:
    view = tables(RECORD, PROXY, KEEPALIVED, A)
    for change in list(pauses.pause(view, EPOCH)):
        view.put(change.object)
    plan = floating_plan(view, A.id)
    assert (plan.address, plan.is_restored) == (ADDRESS, True)
    facts = Facts(now=at(600), floating_ip=floating_status(view, {A.id: FITS}))
    (problem,) = floating_ip_problems(view, facts)
    assert "paused after a restore" in problem.title
    assert problem.actions[0].command == "shoal ingress on"


def test_paused_keepalived_is_not_also_a_service_that_is_down() -> None:
    def services(record: FloatingIP) -> set[str]:
        task = make_task("k", KEEPALIVED, node="a", slot=0, state=TaskState.STARTING, err="no")
        view, facts = tables(record, PROXY, KEEPALIVED, A, task), Facts(now=at(600))
        problems = diagnose(view, [standing_of(view, KEEPALIVED)], facts)
        return {name for problem in problems for name in problem.services}

    assert FLOATING_SERVICE in services(RECORD)
    assert FLOATING_SERVICE not in services(replace(RECORD, is_restored=True))


def report(role: Role, seconds: float = 60, **more: Any) -> FloatingReport:
    return replace(FITS, role=role, seconds=seconds, **more)


HOLDER, STANDBY = report(Role.HOLDER), report(Role.STANDBY, hears_holder=True)
HEARS_A = replace(STANDBY, heard={"192.168.1.2": 60})
DOWN_A = replace(A, state=NodeState.DOWN, down_since=at(500))


@pytest.mark.parametrize(
    ("reports", "title"),
    [
        ({"a": HOLDER, "b": STANDBY}, None),
        ({"b": STANDBY}, None),
        ({}, None),
        ({"a": HOLDER, "b": report(Role.HOLDER, 2)}, None),
        ({"b": report(Role.STANDBY, 1)}, None),
        ({"a": HOLDER, "b": HOLDER}, "host-a and host-b each hold"),
        ({"a": FITS, "b": FITS}, "No node holds"),
        ({"b": report(Role.WAITING)}, "No node holds"),
        ({"a": HOLDER, "b": report(Role.WAITING)}, "host-b cannot stand by"),
        ({"a": HOLDER, "b": replace(STANDBY, is_apart=True)}, "not on the LAN of host-b"),
        ({"a": HOLDER, "b": replace(STANDBY, ignores_priority=True)}, "host-b ignores its"),
        ({"a": replace(HOLDER, rival="02:00:00:00:00:01")}, "host-a and another machine"),
        ({"b": HEARS_A}, None),
        ({"b": replace(HOLDER, heard=HEARS_A.heard)}, "host-a and host-b each hold"),
    ],
)
def test_lasting_lack_or_excess_of_holders_is_a_problem(
    reports: Any, title: str | None
) -> None:
    view = tables(RECORD, PROXY, KEEPALIVED, A, B)
    facts = Facts(now=at(600), floating_ip=floating_status(view, reports))
    titles = [problem.title for problem in floating_ip_problems(view, facts)]
    assert [title in found for found in titles] == [True] if title else not titles


def test_plan_names_the_candidates_that_are_down() -> None:
    view = tables(RECORD, PROXY, KEEPALIVED, DOWN_A, B, node("c", state=NodeState.DOWN))
    assert floating_plan(view, B.id).down == ("192.168.1.2",)
    assert floating_plan(tables(RECORD, PROXY, KEEPALIVED, A, B), B.id).down == ()


def test_address_leaves_a_restarting_node_as_early_as_one_that_announced_nothing():
    away = replace(A, session=None, lost_since=at(500))
    announced = NodeRestart(id=NodeRestart.id_for(A.id))
    overdue = replace(announced, overdue_loss=at(500))
    rest = (RECORD, PROXY, KEEPALIVED, B)
    assert floating_plan(tables(*rest, away, announced), B.id).down == ()
    assert floating_plan(tables(*rest, away, overdue), B.id).down == ("192.168.1.2",)
    assert floating_plan(tables(*rest, A, overdue), B.id).down == ()


def problems_with_a_down(reports: Any, seconds: float = 600) -> dict[str, str]:
    view = tables(RECORD, PROXY, KEEPALIVED, DOWN_A, B)
    facts = Facts(now=at(seconds), floating_ip=floating_status(view, reports))
    return {problem.title: problem.reason for problem in diagnose(view, [], facts)}


def test_down_node_whose_adverts_arrive_is_the_holder_and_then_a_problem() -> None:
    reports = {"b": replace(HEARS_A, note="its Traefik does not run")}
    title = f"The floating IP {ADDRESS} is held by host-a, which is down"
    early = problems_with_a_down(reports, 502)
    assert title not in early
    assert "It still holds the floating IP" in early["Node host-a is down"]
    assert "host-b: its Traefik does not run" in problems_with_a_down(reports)[title]
    assert "floating" not in str(problems_with_a_down({"b": HOLDER}))


def test_down_node_that_nobody_can_hear_may_still_hold_the_address() -> None:
    found = problems_with_a_down({"b": ELSEWHERE})
    assert "still runs on host-a" in found[f"No working node holds the floating IP {ADDRESS}"]


async def test_leader_labels_fitting_nodes_and_leaves_nothing_behind() -> None:
    answers = {"a": FITS, "b": ELSEWHERE, "old": FITS}

    async def ask(name: str, _target: str, _headers: Mapping[str, str]) -> tuple[int, bytes]:
        if name not in answers:
            raise Unavailable("no response")
        return 200, msgspec.json.encode(answers[name])

    async with running_manager() as manager:
        view, silent = manager.memory, node("silent", "192.168.1.9")
        nodes = (node("a"), B, silent)
        for one in nodes:
            described = encode(NodeReport(description=one.description, addr=one.addr))
            await manager.kv.txn((), (Put(describe_key(one.id).encode(), described),))
        await manager.create(RECORD, PROXY, *nodes)
        commit = Commit(manager.kv, view, SystemIds())
        leader = FloatingService(view, commit, ask, SystemIds(), manager.clock)
        await leader.reconcile()
        assert [one.id for one in candidates(view, ADDRESS)] == ["a", "silent"]
        assert keepalived_service(view) is not None
        revision = view.revision
        await leader.reconcile()
        assert view.revision == revision
        await manager.write(Delete(view.service(PROXY.id)))
        assert await leader.reconcile() is None
        assert keepalived_service(view) is None
        assert not any(one.spec.labels for one in view.nodes())
