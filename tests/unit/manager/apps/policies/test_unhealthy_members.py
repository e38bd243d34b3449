"""An unhealthy member of a cluster is replaced only while all others are healthy."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.assignments.task_rules import TaskRules
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_state import standing_of
from manager.orchestration.restarts import unhealthy_members
from manager.orchestration.scheduler.movable import has_other_node
from manager.state.serving import gets_requests
from manager.store.codec import encode
from manager.store.keys import session_key
from manager.store.kv import Put
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.changes import Update
from shoal.model.objects import ContainerStatus, NodeSession, TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.api.manager_api import ME
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, service
from tests.unit.manager.apps.policies.test_members import (
    CHECKED,
    KV,
    checked,
    members,
    releases,
)
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders
from tests.unit.manager.apps.test_stop_and_start import restart, start, stop

CHECK_FAILED = Why.CHECK_FAILED().text
UNHEALTHY = Why.UNHEALTHY().text
WAIT = 78.5
"""Seconds: the default interval and timeout, the margin, and a node's grace period."""
STARTS_UNHEALTHY = TaskStatus(state=TaskState.STARTING, err=UNHEALTHY)


async def connect(shop, node, session="s"):
    record = NodeSession(manager=ME, session=session, since=shop.manager.clock.now())
    await shop.manager.kv.txn((), (Put(session_key(node).encode(), encode(record)),))


async def deploy(shop, document):
    """Deploy on connected nodes. `shop.spared` follows the store as a dispatcher does."""
    for node in list(shop.memory.nodes()):
        await connect(shop, node.id)
    shop.spared, shop.woken = TaskRules(), set()
    shop.memory.listen(lambda events: shop.woken.update(shop.spared.note(events, shop.memory)))
    return await shop.deploy(document)


def task_of(shop, name):
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    [task] = [task for task in tasks if task.wanted and not task.ended]
    return task


async def report(shop, error, *names, then=1):
    for name in names:
        task = task_of(shop, name)
        await shop.report(task, replace(task.status, err=error))
    await asyncio.sleep(then)


def stoppable(shop, names=KV):
    """Return the services whose agents would stop an unhealthy task."""
    ids = {name: task_of(shop, name).id for name in names}
    tasks = {
        i: AssignedTask(id=i, service_id="", service_name="", name="") for i in ids.values()
    }
    assigned = shop.spared.added_to(shop.memory, Assignments(tasks=tasks)).tasks
    return [name for name in names if not assigned[ids[name]].is_spared]


def problems(shop):
    standings = [standing_of(shop.memory, service) for service in shop.memory.services()]
    found = diagnose(shop.memory, standings, Facts(now=shop.manager.clock.now()))
    return {problem.id: problem for problem in found if problem.id.startswith("service/")}


@simulated
async def test_only_unhealthy_member_is_replaced_after_a_wait(shop: AppCluster):
    await deploy(shop, checked())
    await report(shop, UNHEALTHY, "kv2", then=WAIT - 1)
    assert stoppable(shop) == []
    assert "will be replaced" in problems(shop)["service/shop_kv2"].reason
    shop.woken.clear()
    await asyncio.sleep(2)
    assert stoppable(shop) == ["kv2"]
    assert task_of(shop, "kv2").node_id in shop.woken
    await report(shop, CHECK_FAILED, "kv1")
    assert stoppable(shop) == []
    await report(shop, "", *KV)
    assert not shop.memory.all_keyed(UnhealthyMember)


@simulated
async def test_members_that_fail_and_heal_one_after_another_keep_running(shop: AppCluster):
    await deploy(shop, checked())
    for error, name in (*((UNHEALTHY, name) for name in KV), ("", "kv1"), ("", "kv2")):
        await report(shop, error, name, then=WAIT - 1)
        assert stoppable(shop) == []
    await report(shop, "", "kv3", then=600)
    assert stoppable(shop) == []
    assert not problems(shop)


@simulated
async def test_pair_keeps_running_unless_one_is_healthy(shop: AppCluster):
    await deploy(shop, checked(2))
    await report(shop, UNHEALTHY, "kv1", "kv2", then=600)
    assert stoppable(shop, KV[:2]) == []
    await report(shop, "", "kv1", then=WAIT + 1)
    assert stoppable(shop, KV[:2]) == ["kv2"]


@simulated
async def test_last_report_of_a_disconnected_node_does_not_count(shop: AppCluster):
    await deploy(shop, checked())
    await report(shop, UNHEALTHY, "kv1", then=WAIT - 1)
    node = shop.memory.node(task_of(shop, "kv3").node_id)
    await shop.manager.write(Update(replace(node, doubted="s")))
    await asyncio.sleep(2)
    assert stoppable(shop) == []
    await connect(shop, node.id, "second")
    await asyncio.sleep(WAIT - 1)
    await connect(shop, node.id, "third")
    await asyncio.sleep(WAIT - 1)
    assert stoppable(shop) == []
    await asyncio.sleep(2)
    assert stoppable(shop) == ["kv1"]


@simulated
async def test_wait_that_ended_without_a_leader_begins_again(shop: AppCluster):
    await deploy(shop, checked())
    await report(shop, UNHEALTHY, "kv1")
    shop.deciding.cancel()
    await asyncio.sleep(600)
    assert stoppable(shop) == []
    now = shop.manager.clock.now()
    [group] = unhealthy_members.decide(
        shop.memory, APP, now, None, has_other_node=has_other_node
    ).groups
    [change] = group.changes
    assert isinstance(change.object, UnhealthyMember)
    assert (change.object.alone_since, change.object.is_replaced) == (now, False)


@simulated
async def test_member_that_would_get_no_successor_is_kept(shop: AppCluster):
    await deploy(shop, checked(deploy={"restart_policy": {"condition": "none"}}))
    await report(shop, UNHEALTHY, "kv1", then=600)
    assert stoppable(shop) == []
    assert "restart policy" in problems(shop)["service/shop_kv1"].reason


@simulated
async def test_only_members_are_spared_and_a_label_changes_that_in_place(shop: AppCluster):
    await deploy(shop, app(**members(**CHECKED), web=service(**CHECKED)))
    assert stoppable(shop, (*KV, "web")) == ["web"]
    task = task_of(shop, "kv1")
    shop.woken.clear()
    alone = members(**CHECKED, **{"x-shoal-cluster": False})
    await shop.deploy(app(**alone, web=service(**CHECKED)))
    assert (stoppable(shop), task_of(shop, "kv1").id) == (list(KV), task.id)
    assert task.node_id in shop.woken


@simulated
async def test_unhealthy_member_is_a_problem_and_only_its_app_reaches_it(shop: AppCluster):
    await deploy(shop, checked())
    await shop.deploy(checked(release=2))
    networks, task = NetworkAssignments(), task_of(shop, "kv1")
    shop.memory.listen(lambda events: [networks.note(event, shop.memory) for event in events])

    def reach():
        network = task.networks[0].network_id
        endpoint = networks.of(shop.memory, network).endpoints[f"{network}/{task.id}"]
        return gets_requests(shop.memory, task_of(shop, "kv1")), endpoint.starting

    assert reach() == (True, False)
    began = shop.manager.clock.now()
    await report(shop, UNHEALTHY, *KV, then=600)
    assert reach() == (False, True)
    problem = problems(shop)["service/shop_kv1"]
    assert problem.title == "Member shop_kv1 is unhealthy: its health check fails"
    assert "It keeps running, because kv2, kv3 are not known to be healthy" in problem.reason
    assert [action.label for action in problem.actions] == ["Read the logs"]
    assert problem.since >= began
    await report(shop, "", *KV)
    assert reach() == (True, False)


@simulated
async def test_member_that_starts_unhealthy_fails_the_update(shop: AppCluster):
    await deploy(shop, checked())
    shop.start_fault = lambda t: STARTS_UNHEALTHY if "RELEASE=2" in str(t.spec) else None
    began = shop.manager.clock.now()
    [failure] = (await shop.deploy(checked(release=2))).failures
    assert "its health check fails" in failure.message
    assert (shop.manager.clock.now() - began).total_seconds() < 30
    assert releases(shop) == "111"
    assert "shoal app stop" not in shop.notices


@pytest.mark.slow
@simulated
async def test_member_that_turns_unhealthy_while_monitored_fails_the_update(shop: AppCluster):
    monitored = {"deploy": {"update_config": {"monitor": "60s", "failure_action": "rollback"}}}
    await deploy(shop, checked(**monitored))
    deploying = shop.start(shop.deploy(checked(release=2, **monitored)))
    await asyncio.sleep(30)
    await report(shop, UNHEALTHY, "kv1")
    [failure] = (await deploying).failures
    assert "its health check fails" in failure.message
    assert releases(shop) == "111"


@simulated
async def test_first_deploy_fails_if_no_member_gets_healthy(shop: AppCluster):
    shop.start_fault = lambda _: STARTS_UNHEALTHY
    verdict = await deploy(shop, checked())
    assert "its health check fails" in verdict.failures[0].message
    await asyncio.sleep(600)
    assert stoppable(shop) == []


@pytest.mark.slow
@simulated
async def test_members_that_lose_their_quorum_in_an_update_still_take_turns(shop: AppCluster):
    await deploy(shop, checked(image="slow"))
    others = {name: task_of(shop, name).id for name in KV[1:]}
    deploying = shop.start(shop.deploy(checked(image="slow", release=2)))
    await asyncio.sleep(10)
    await report(shop, UNHEALTHY, *others, then=40)
    assert {name: task_of(shop, name).id for name in others} == others
    await report(shop, "", *others)
    assert (await deploying).succeeded


@simulated
async def test_deploy_repairs_members_that_are_all_unhealthy(shop: AppCluster):
    await deploy(shop, checked())
    await report(shop, UNHEALTHY, *KV)
    assert (await shop.deploy(checked(release=2))).succeeded
    assert not shop.memory.all_keyed(UnhealthyMember)


@simulated
async def test_mistyped_setting_is_no_reason_to_stop_all_members(shop: AppCluster):
    await deploy(shop, checked())
    crash = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
    crash = replace(crash, container=ContainerStatus(container_id="c", exit_code=1))
    shop.start_fault = lambda task: crash if "--typo" in str(task.spec) else None
    assert not (await shop.deploy(checked(command=["--typo"]))).succeeded
    assert "shoal app stop" not in shop.notices


@pytest.mark.slow
@simulated
async def test_new_leader_keeps_members_that_lost_their_quorum_in_an_update(shop: AppCluster):
    await deploy(shop, checked(image="slow"))
    others = {name: task_of(shop, name).id for name in KV[1:]}
    deploying = shop.start(shop.deploy(checked(image="slow", release=2)))
    await asyncio.sleep(10)
    await report(shop, UNHEALTHY, *others)
    async with changing_leaders(shop, 30):
        await asyncio.sleep(40)
        kept = {name: task_of(shop, name).id for name in others}
        await report(shop, "", *others)
        assert (await deploying).succeeded
    assert kept == others


@pytest.mark.slow
@simulated
async def test_unhealthy_members_start_again_without_a_restart_policy(shop: AppCluster):
    await deploy(shop, checked(deploy={"restart_policy": {"condition": "none"}}))
    await report(shop, UNHEALTHY, *KV)
    assert (await restart(shop)).succeeded
    await report(shop, UNHEALTHY, *KV)
    await stop(shop)
    assert (await start(shop)).succeeded
    assert not problems(shop)
