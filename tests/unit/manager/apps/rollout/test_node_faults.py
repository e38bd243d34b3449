"""Deploys and rollbacks while some nodes, or all, cannot start tasks."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.tasks.readiness import update_state
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.changes import Group, Update
from shoal.model.defaults import image_of
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState, UpdateState
from tests.unit.manager.apps.app_cluster import after, project, simulated
from tests.unit.manager.apps.canary_cluster import web, with_canaries

FULL = TaskStatus(state=TaskState.REJECTED, message="preparing", err="no space left on device")
NO_RUNTIME = TaskStatus(state=TaskState.FAILED, message="starting", err="runc create failed")
OFFLINE = TaskStatus(
    state=TaskState.PREPARING, message="will be tried again: no registry", err="no registry"
)
HUNG = TaskStatus(state=TaskState.PREPARING, message="preparing")
CRASH = TaskStatus(state=TaskState.FAILED, message="starting", err="task: non-zero exit (1)")
ORDERS = {
    "start-first": {},
    "stop-first": {"update_config": {"parallelism": 1, "failure_action": "rollback"}},
}


def site(image, **deploy):
    return project(
        web={"image": image, "restart": "always", "deploy": {"replicas": 3, **deploy}}
    )


def image(task):
    return image_of(task.service_spec).partition(":")[0]


def running(shop):
    return sorted(image(shop.memory.task(task)) for task in shop.running("web"))


def break_nodes(shop, fault, count=1):
    """Break the next `count` nodes that get a task. Returns a list of the tasks that fail."""
    nodes, failed = set(), []

    def start_fault(task):
        if len(nodes) < count:
            nodes.add(task.node_id)
        if task.node_id not in nodes:
            return None
        failed.append(task)
        return fault

    shop.start_fault = start_fault
    return failed


async def fail_rollback(shop, fault, **deploy):
    """Let an update crash in its last slot, while the old version meets `fault` everywhere."""
    failed = []

    def start_fault(task):
        if image(task) == "old":
            failed.append(task)
            return fault
        return CRASH if task.slot == 3 else None

    await shop.deploy(site("old", **deploy))
    shop.start_fault = start_fault
    verdict = await shop.deploy(site("new", **deploy))
    assert not verdict.succeeded
    return verdict, failed


async def assert_rollback_completes(shop, replicas=3):
    shop.start_fault = lambda _: None
    await asyncio.sleep(400)
    assert running(shop) == ["old"] * replicas
    assert shop.service("web").update is None


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("fault", [FULL, NO_RUNTIME, OFFLINE], ids=lambda fault: fault.err)
def test_update_avoids_nodes_that_cannot_start_tasks(fault, order):
    async def run(shop):
        await shop.deploy(site("old", **ORDERS[order]))
        failed = break_nodes(shop, fault, count=2)
        if fault is OFFLINE:
            shop.pull_fault = shop.start_fault
        assert (await shop.deploy(site("new", **ORDERS[order]))).succeeded
        assert running(shop) == ["new"] * 3
        assert len(failed) == 2
        assert fault.err in shop.notices

    simulated(run)()


@simulated
async def test_single_replica_leaves_the_node_that_its_app_prefers(shop):
    await shop.deploy(site("old", replicas=1))
    failed = break_nodes(shop, FULL)
    assert (await shop.deploy(site("new", replicas=1))).succeeded
    assert len(failed) == 1


@simulated
async def test_service_stays_with_its_volume_and_recovers_there(shop):
    def database(name):
        mount = {"type": "volume", "source": "data", "target": "/d"}
        return project(web={"image": name, "volumes": [mount]}) | {"volumes": {"data": {}}}

    await shop.deploy(database("old"))
    break_nodes(shop, FULL)
    assert not (await shop.deploy(database("new"))).succeeded
    await asyncio.sleep(60)
    await assert_rollback_completes(shop, replicas=1)
    assert len({task.node_id for task in shop.memory.tasks()}) == 1


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
@pytest.mark.parametrize("fault", [FULL, CRASH], ids=["never ran", "ran"])
def test_migration_is_repeated_only_if_it_never_ran(fault, mode):
    async def run(shop):
        break_nodes(shop, fault)
        migrate = {"image": "once", "restart": "no", "deploy": {"mode": mode}}
        app = project(migrate=migrate, web=after("old", "migrate", "completed_successfully"))
        assert (await shop.deploy(app)).succeeded == (fault is FULL)

    simulated(run)()


@with_canaries
async def test_broken_node_does_not_fail_a_canary(cluster):
    await cluster.shop.deploy(project(web=web("old")))
    failed = break_nodes(cluster.shop, FULL)
    assert (await cluster.shop.deploy(project(web=web("new")))).succeeded
    assert "canary" in failed[0].service_spec.name


@simulated
async def test_manual_rollback_avoids_a_broken_node(shop):
    await shop.deploy(site("old"))
    await shop.deploy(site("new"))
    break_nodes(shop, FULL)
    assert (await shop.rollback()).succeeded
    assert running(shop) == ["old"] * 3


@simulated
async def test_release_that_starts_nowhere_fails_at_once(shop):
    await shop.deploy(site("old"))
    before, began = shop.running("web"), shop.manager.clock.now()
    break_nodes(shop, NO_RUNTIME, count=3)
    (failure,) = (await shop.deploy(site("new"))).failures
    assert (failure.message, failure.rolled_back) == (NO_RUNTIME.err, True)
    assert (shop.manager.clock.now() - began).total_seconds() < 5
    assert shop.running("web") == before


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("fault", [FULL, CRASH, HUNG], ids=["full", "crash", "hung"])
def test_rollback_backs_off_and_completes_after_the_fault(fault, order):
    async def run(shop):
        verdict, failed = await fail_rollback(shop, fault, **ORDERS[order])
        await asyncio.sleep(2)  # a task that the update replaced is still stopping
        serving = shop.running("web")
        await asyncio.sleep(600)
        assert running(shop).count("new") == 2
        assert shop.running("web") == serving
        await assert_rollback_completes(shop)
        assert update_state(shop.service("web")) is UpdateState.ROLLBACK_COMPLETED
        assert 1 < len(failed) < 40
        assert "the rollback continues" in verdict.failures[0].outcome

    simulated(run)()


@simulated
async def test_rollback_outlasts_the_restart_policy_if_no_task_ran(shop):
    await fail_rollback(shop, FULL, restart_policy={"max_attempts": 1})
    await asyncio.sleep(60)
    await assert_rollback_completes(shop)


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("command", ["rollback", "deploy"])
def test_repeated_rollback_stops_no_task_and_still_completes(command, order):
    async def run(shop):
        await fail_rollback(shop, FULL, **ORDERS[order])
        for _ in range(2):
            await asyncio.sleep(10)
            old = site("old", **ORDERS[order])
            verdict = await (shop.rollback(1) if command == "rollback" else shop.deploy(old))
            assert not verdict.succeeded
            assert running(shop).count("new") == 2
        await assert_rollback_completes(shop)

    simulated(run)()


@pytest.mark.parametrize(
    ("why", "resumes"),
    [("due to failure or early termination of task x", True), ("on request", False)],
)
def test_pause_of_an_older_leader_ends_but_not_that_of_a_user(why, resumes):
    async def run(shop):
        await fail_rollback(shop, FULL)
        service = shop.service("web")
        status = replace(service.update_status, message=f"rollback paused {why}")
        group = Group((Update(replace(service, update_status=status)),))
        await shop.manager.operations.writer.write(lambda: (group, None))
        shop.start_fault = lambda _: None
        await asyncio.sleep(100)
        assert ("new" not in running(shop)) == resumes

    simulated(run)()


@simulated
async def test_rollback_of_an_unfinished_deploy_does_not_return_to_it(shop):
    await shop.deploy(site("old"))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(70):
            await shop.deploy(site("slow"))
    break_nodes(shop, FULL, count=3)
    assert not (await shop.rollback()).succeeded
    await assert_rollback_completes(shop)


@simulated
async def test_rollback_that_the_deploy_began_completes_after_the_fault(shop):
    await shop.deploy(site("old"))
    shop.start_fault = lambda t: FULL if image(t) == "old" else HUNG if t.slot == 3 else None
    assert not (await shop.deploy(site("new"), timeout=10)).succeeded
    assert update_state(shop.service("web")) is UpdateState.ROLLBACK_PAUSED
    await assert_rollback_completes(shop)


@simulated
async def test_docker_rollback_pauses_as_in_swarm(shop):
    await shop.deploy(site("old"))
    await shop.deploy(site("new"))
    shop.start_fault, service = lambda _: CRASH, shop.service("web")
    request = ServiceUpdate(spec=service.spec, version=service.version, rollback="previous")
    await shop.manager.operations.services.update(service.id, request)
    await asyncio.sleep(10)
    shop.start_fault = lambda _: None
    await asyncio.sleep(100)
    assert update_state(shop.service("web")) is UpdateState.ROLLBACK_PAUSED


@simulated
async def test_scaling_does_not_end_a_paused_rollback(shop):
    await fail_rollback(shop, FULL)
    await shop.scale(ScaleRequest(replicas={"web": 4}))
    await assert_rollback_completes(shop, replicas=4)


@simulated
async def test_deploy_replaces_a_rollback_that_cannot_complete(shop):
    await fail_rollback(shop, CRASH)
    shop.start_fault = lambda task: CRASH if image(task) == "old" else None
    assert (await shop.deploy(site("fixed"))).succeeded
    assert running(shop) == ["fixed"] * 3
