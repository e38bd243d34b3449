"""What becomes of a job or a seed after its deploy has failed."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.changes import Update
from shoal.model.states import Availability, TaskState
from tests.unit.manager.apps.app_cluster import after, project, simulated
from tests.unit.manager.apps.policies.test_one_shots import states, task_states
from tests.unit.manager.apps.policies.test_unhealthy_members import problems
from tests.unit.manager.apps.policies.test_unhealthy_tasks import CRASH
from tests.unit.manager.apps.test_stop_and_start import start, stop, tasks

JOB = {"deploy": {"mode": "replicated-job"}}
MIGRATED = after("web", "migrate", "completed_successfully")


async def set_availability(shop, availability):
    for node in list(shop.memory.nodes()):
        spec = replace(node.spec, availability=availability)
        await shop.manager.write(Update(replace(node, spec=spec)))


@pytest.mark.parametrize(
    ("settings", "outlook"),
    [
        ({}, "so it gets 8 attempts"),
        (JOB | {"restart": "on-failure"}, "Shoal keeps repeating loader"),
    ],
)
def test_deploy_and_status_say_how_to_end_a_loader_that_keeps_failing(settings, outlook):
    @simulated
    async def run(shop):
        [failure] = (await shop.deploy(project(loader={"image": "crash", **settings}))).failures
        await asyncio.sleep(30)
        for text in (failure.outcome, problems(shop)["service/shop_loader"].reason):
            assert outlook in text
            assert "`shoal app stop shop/loader`" in text
        assert (await stop(shop, "loader")).succeeded
        known = {task.id for task in tasks(shop, "loader")}
        await asyncio.sleep(60)
        assert {task.id for task in tasks(shop, "loader")} <= known

    run()


@simulated
async def test_status_says_why_a_loader_is_no_longer_repeated(shop):
    await shop.deploy(project(loader="crash"))
    await asyncio.sleep(700)
    reason = problems(shop)["service/shop_loader"].reason
    assert "has never listened on a port or run for 10 minutes, so it gets 8 attempts" in reason
    assert "set restart: unless-stopped" in reason
    assert "`shoal app start shop/loader`" in reason


@simulated
async def test_seed_that_runs_once_is_not_said_to_repeat(shop):
    [failure] = (await shop.deploy(project(seed={"image": "crash", "restart": "no"}))).failures
    assert "repeat" not in failure.outcome + problems(shop)["service/shop_seed"].reason


@simulated
async def test_retries_of_a_job_without_a_restart_key_end_with_its_deploy(shop):
    [failure] = (await shop.deploy(project(seed={"image": "crash", **JOB}))).failures
    await asyncio.sleep(60)
    assert "does not start later by itself" in failure.outcome
    assert task_states(shop, "seed").count(TaskState.FAILED) == 3
    assert "repeat" not in problems(shop)["service/shop_seed"].reason


@pytest.mark.parametrize("command", ["deploy", "start", "stop, start"])
def test_job_without_a_node_starts_only_with_the_next_command(command):
    @simulated
    async def run(shop):
        document = project(migrate="once", web=MIGRATED)
        await set_availability(shop, Availability.PAUSE)
        [failure] = (await shop.deploy(document)).failures
        assert "does not start later by itself" in failure.outcome
        await set_availability(shop, Availability.ACTIVE)
        await asyncio.sleep(600)
        assert task_states(shop, "migrate") == [TaskState.PENDING]
        assert states(shop) == {"migrate": "failing"}
        problem = problems(shop)["service/shop_migrate"]
        assert "its deploy failed before it could start" in problem.title
        assert "`shoal app start shop/migrate`" in problem.reason

        if command == "stop, start":
            await stop(shop)
        names = ["migrate"] * (command == "start")
        verdict = await (shop.deploy(document) if command == "deploy" else start(shop, *names))
        assert verdict.succeeded
        assert (task_states(shop, "migrate"), problems(shop)) == ([TaskState.COMPLETE], {})

    run()


@simulated
async def test_job_whose_image_does_not_arrive_in_time_is_stopped(shop):
    assert not (await shop.deploy(project(migrate="stuck", web=MIGRATED), timeout=20)).succeeded
    await asyncio.sleep(60)
    assert task_states(shop, "migrate") == [TaskState.SHUTDOWN]
    assert "`shoal app start shop/migrate`" in problems(shop)["service/shop_migrate"].reason


@simulated
async def test_running_job_goes_on_after_the_timeout_of_its_deploy(shop):
    assert not (await shop.deploy(project(migrate="long", web=MIGRATED), timeout=20)).succeeded
    await asyncio.sleep(60)
    assert task_states(shop, "migrate") == [TaskState.RUNNING]


@simulated
async def test_interrupted_job_does_not_start_if_its_dependency_fails(shop):
    document = project(db="db", migrate=after("long", "db") | JOB)
    await shop.deploy(document, timeout=20)
    await stop(shop)
    shop.start_fault = lambda task: CRASH if task.service_spec.name == "shop_db" else None
    assert not (await shop.deploy(document, timeout=60)).succeeded
    assert task_states(shop, "migrate") == [TaskState.SHUTDOWN]


@simulated
async def test_probable_job_without_a_node_is_given_up_and_a_worker_is_not(shop):
    document = project(seed={"image": "once", "restart": "no"}, worker="worker")
    await set_availability(shop, Availability.PAUSE)
    assert not (await shop.deploy(document)).succeeded
    await set_availability(shop, Availability.ACTIVE)
    await asyncio.sleep(60)
    assert states(shop) == {"seed": "failing", "worker": "running"}
    assert (await shop.deploy(document)).succeeded
    assert task_states(shop, "seed") == [TaskState.COMPLETE]
