"""An app's unhealthy task runs on if its restart policy would not replace it."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.builder import shared_assignments
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.state.serving import gets_requests
from manager.store.codec import encode
from manager.store.keys import status_key
from manager.store.kv import Put
from shoal.model.api.problems import Severity
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.changes import Update
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated
from tests.unit.manager.apps.policies.test_members import CHECKED
from tests.unit.manager.apps.policies.test_unhealthy_members import (
    CHECK_FAILED,
    STARTS_UNHEALTHY,
    UNHEALTHY,
    deploy,
    problems,
    report,
    stoppable,
    task_of,
)
from tests.unit.manager.apps.test_stop_and_start import restart, states, tasks

CRASH = TaskStatus(
    state=TaskState.FAILED,
    err="task: non-zero exit (1)",
    container=ContainerStatus(container_id="c", exit_code=1),
)


def checked(image="app", **more):
    return {"image": image, **CHECKED, **more}


def limited(**policy):
    return checked(deploy={"restart_policy": {"max_attempts": 1, **policy}})


async def crash(shop, name):
    await shop.report(task_of(shop, name), CRASH)
    await asyncio.sleep(10)


async def set_availability(shop, node_id, availability):
    node = shop.memory.node(node_id)
    changed = replace(node, spec=replace(node.spec, availability=availability))
    await shop.manager.write(Update(changed))
    await asyncio.sleep(10)


@simulated
async def test_only_tasks_without_a_replacement_are_spared(shop: AppCluster):
    services = {
        "no": checked("a", restart="no"),
        "none": checked("b", deploy={"restart_policy": {"condition": "none"}}),
        "unset": checked("c"),
        "always": checked("d", restart="always"),
        "failure": checked("e", restart="on-failure"),
        "twice": checked("f", restart="on-failure:2"),
    }
    await deploy(shop, project(**services))
    assert stoppable(shop, services) == ["unset", "always", "failure", "twice"]
    await crash(shop, "twice")
    assert stoppable(shop, ["twice"]) == ["twice"]
    await crash(shop, "twice")
    await report(shop, UNHEALTHY, "no", "none", "twice", then=600)
    assert stoppable(shop, services) == ["unset", "always", "failure"]


@simulated
async def test_unhealthy_task_is_a_problem_until_it_serves_again(shop: AppCluster):
    await deploy(shop, project(web=checked(restart="no")))
    networks, task = NetworkAssignments(), task_of(shop, "web")
    shop.memory.listen(lambda events: [networks.note(event, shop.memory) for event in events])
    await report(shop, CHECK_FAILED, "web")
    assert gets_requests(shop.memory, task_of(shop, "web"))
    await report(shop, UNHEALTHY, "web", then=60)
    network = task.networks[0].network_id
    assert networks.of(shop.memory, network).endpoints[f"{network}/{task.id}"].starting
    assert states(shop) == {"web": "failing"}
    problem = problems(shop)["service/shop_web"]
    assert problem.title == "shop_web is unhealthy: its health check fails"
    assert "keeps running, because its restart policy allows no replacement" in problem.reason
    assert [action.label for action in problem.actions] == ["Restart", "Read the logs"]
    await report(shop, "", "web")
    assert shop.running("web") == {task.id}
    assert gets_requests(shop.memory, task_of(shop, "web"))
    assert not problems(shop)
    assert not shop.memory.all_keyed(UnhealthyMember)


@pytest.mark.parametrize(("replicas", "is_member"), [(1, False), (2, False), (1, True)])
def test_published_port_leads_to_an_unhealthy_task_only_if_it_is_alone(replicas, is_member):
    @simulated
    async def run(shop: AppCluster):
        group = {"x-shoal-cluster": "kv"} if is_member else {}
        web = checked(restart="no", deploy={"replicas": replicas}, **group)
        published = {"ports": [{"target": 80, "published": "8080"}]}
        await deploy(shop, project(web=web | published, other=checked(**group)))
        for number, task in enumerate(tasks(shop, "web")):
            error, addresses = "" if number else UNHEALTHY, (f"172.18.0.{number}",)
            await shop.report(task, replace(task.status, err=error, addresses=addresses))
        await asyncio.sleep(1)
        [port] = shared_assignments(shop.memory).ingress.ports
        expected = [] if is_member else [f"172.18.0.{replicas - 1}"]
        assert [backend.address for backend in port.backends] == expected

    run()


@simulated
async def test_restart_replaces_an_unhealthy_task(shop: AppCluster):
    await deploy(shop, project(web=checked(restart="no")))
    old = shop.running("web")
    await report(shop, UNHEALTHY, "web")
    assert (await restart(shop)).succeeded
    assert shop.running("web").isdisjoint(old)
    assert not problems(shop)


@pytest.mark.parametrize("healthy_for", [0, 600])
def test_task_is_replaced_once_its_attempts_have_left_the_window(healthy_for):
    @simulated
    async def run(shop: AppCluster):
        await deploy(shop, project(web=limited(window="120s")))
        await crash(shop, "web")
        await asyncio.sleep(healthy_for)
        assert stoppable(shop, ["web"]) == []
        shop.woken.clear()
        task = task_of(shop, "web")  # its status keeps the time of its start
        status = encode(replace(task.status, err=UNHEALTHY))
        await shop.manager.kv.txn((), (Put(status_key(task.id).encode(), status),))
        await asyncio.sleep(1)
        if not healthy_for:
            await asyncio.sleep(100)
            assert stoppable(shop, ["web"]) == []
            await asyncio.sleep(15)
        assert stoppable(shop, ["web"]) == ["web"]
        assert task_of(shop, "web").node_id in shop.woken

    run()


@simulated
async def test_node_learns_of_an_attempt_that_ends_after_its_successor_began(shop: AppCluster):
    await deploy(shop, project(web=limited() | {"image": "lingering"}))
    first = task_of(shop, "web")
    await set_availability(shop, first.node_id, "drain")
    assert stoppable(shop, ["web"]) == ["web"]
    shop.woken.clear()
    await shop.report(first, CRASH)
    await asyncio.sleep(0.1)
    assert task_of(shop, "web").node_id in shop.woken
    assert stoppable(shop, ["web"]) == []


@simulated
async def test_release_that_is_never_healthy_is_rolled_back_at_once(shop: AppCluster):
    await deploy(shop, project(web=checked("old", restart="no")))
    old, began = shop.running("web"), shop.manager.clock.now()
    shop.start_fault = lambda _: STARTS_UNHEALTHY
    [failure] = (await shop.deploy(project(web=checked("new", restart="no")))).failures
    assert (failure.message, failure.rolled_back) == ("its health check fails", True)
    assert (shop.manager.clock.now() - began).total_seconds() < 10
    await asyncio.sleep(5)
    assert {task.id for task in tasks(shop, "web") if not task.ended} == old


@simulated
async def test_first_deploy_that_is_never_healthy_fails_and_its_task_runs_on(shop: AppCluster):
    shop.start_fault, began = lambda _: STARTS_UNHEALTHY, shop.manager.clock.now()
    [failure] = (await deploy(shop, project(web=checked(restart="no")))).failures
    assert failure.message == "its health check fails"
    assert (shop.manager.clock.now() - began).total_seconds() < 70
    assert stoppable(shop, ["web"]) == []
    assert problems(shop)["service/shop_web"].actions[0].label == "Edit the health check"


@pytest.mark.parametrize("policy", ["no", "on-failure"])
def test_job_that_is_never_healthy_may_finish(policy):
    @simulated
    async def run(shop: AppCluster):
        shop.start_fault = lambda t: STARTS_UNHEALTHY if t.job_iteration is not None else None
        web = after("web", "migrate", "completed_successfully")
        document = project(migrate=checked(restart=policy), web=web)
        deploying = shop.start(deploy(shop, document))
        await asyncio.sleep(400)
        assert stoppable(shop, ["migrate"]) == []
        assert problems(shop)["service/shop_migrate"].severity is Severity.WARNING
        await shop.report(task_of(shop, "migrate"), TaskStatus(state=TaskState.COMPLETE))
        assert (await deploying).succeeded

    run()


@pytest.mark.parametrize(("policy", "stopped"), [("no", []), ("on-failure", ["batch"])])
def test_job_that_was_healthy_and_hangs_follows_its_policy(policy, stopped):
    @simulated
    async def run(shop: AppCluster):
        job = checked(restart=policy, deploy={"mode": "replicated-job"})
        deploying = shop.start(deploy(shop, project(batch=job)))
        await asyncio.sleep(100)
        await report(shop, CHECK_FAILED, "batch", then=100)
        await report(shop, UNHEALTHY, "batch")
        assert stoppable(shop, ["batch"]) == stopped
        await shop.report(task_of(shop, "batch"), TaskStatus(state=TaskState.COMPLETE))
        assert (await deploying).succeeded

    run()


@simulated
async def test_global_task_that_was_drained_while_unhealthy_returns(shop: AppCluster):
    await deploy(shop, project(agent=checked(restart="no", deploy={"mode": "global"})))
    count, task = len(shop.running("agent")), tasks(shop, "agent")[0]
    await shop.report(task, replace(task.status, err=UNHEALTHY))
    for availability in ("drain", "active"):
        await set_availability(shop, task.node_id, availability)
    assert len(shop.running("agent") - {task.id}) == count
