"""A start, restart or deploy brings back a service that has ended, but repeats no seed."""

import asyncio

import pytest

from manager.apps.api_views.app import app_status
from shoal.common.engine_http.callers import acting_as
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated
from tests.unit.manager.apps.policies.test_unhealthy_members import problems
from tests.unit.manager.apps.policies.test_unhealthy_tasks import CRASH
from tests.unit.manager.apps.rollout.test_rollout_rights import DEPLOYER, account, caller
from tests.unit.manager.apps.test_stop_and_start import DB, restart, start, states, stop, tasks

EXIT_0 = TaskStatus(state=TaskState.COMPLETE)
NO = {"restart": "no"}
WEB = {"image": "web", "ports": [{"target": 80, "published": "8080"}], **NO}
VOLUMES = {"volumes": {"data": {}}}


async def end(shop, name, status=CRASH):
    await shop.report(shop.memory.task(min(shop.running(name))), status)
    await asyncio.sleep(10)


def startable(shop):
    status = app_status(shop.memory, APP, shop.manager.operations.me)
    return [service.name for service in status.services if service.has_ended]


@pytest.mark.parametrize("status", [CRASH, EXIT_0])
@pytest.mark.parametrize("command", ["start", "start web", "restart", "deploy", "stop, start"])
def test_command_brings_back_a_server_that_has_ended(command, status):
    @simulated
    async def run(shop: AppCluster):
        document = project(web=WEB)
        await shop.deploy(document)
        await end(shop, "web", status)
        assert startable(shop) == ["web"]
        if command == "stop, start":
            await stop(shop)
        if command == "deploy":
            verdict = await shop.deploy(document)
        elif command == "restart":
            verdict = await restart(shop)
        else:
            verdict = await start(shop, *(["web"] if command == "start web" else []))
        assert verdict.succeeded
        assert not verdict.summary.startswith("No changes")
        assert (len(shop.running("web")), startable(shop), problems(shop)) == (1, [], {})
        assert (await shop.deploy(document)).summary.startswith("No changes")

    run()


@pytest.mark.parametrize("settings", [{"replicas": 3}, {"mode": "global"}])
def test_start_keeps_running_tasks_and_the_logs_of_the_ended_one(settings):
    @simulated
    async def run(shop: AppCluster):
        await shop.deploy(project(web={"image": "web", "deploy": settings, **NO}))
        before = shop.running("web")
        await end(shop, "web")
        others = shop.running("web")
        assert "`shoal app start shop/web`" in problems(shop)["service/shop_web"].reason
        assert (await start(shop)).summary == "Started shop"
        assert len(shop.running("web")) == len(before)
        assert others < shop.running("web")
        assert before < {task.id for task in tasks(shop, "web")}
        assert shop.versions() == {1: "deployed"}

    run()


@simulated
async def test_start_gives_a_service_all_its_attempts_again(shop: AppCluster):
    document = project(web={"image": "web", "restart": "on-failure:1"})
    await shop.deploy(document)
    for _ in range(2):
        await end(shop, "web")
        assert shop.running("web")
        await end(shop, "web")
        assert not shop.running("web")
        assert (await start(shop)).succeeded
    assert shop.versions() == {1: "deployed"}
    assert (await shop.deploy(document)).summary == "No changes: shop is at version 1"


@pytest.mark.parametrize(("status", "said"), [(CRASH, "status 1"), (EXIT_0, "status 0")])
def test_start_fails_if_the_server_ends_again(status, said):
    @simulated
    async def run(shop: AppCluster):
        await shop.deploy(project(web=WEB))
        await end(shop, "web")
        shop.start_fault = lambda _: status
        verdict = await start(shop)
        assert not verdict.succeeded
        assert said in verdict.failures[0].message
        await asyncio.sleep(60)
        assert len(tasks(shop, "web")) == 2

    run()


@simulated
async def test_start_of_the_app_accepts_a_service_with_a_port_that_always_completes(shop):
    await shop.deploy(project(web=WEB))
    await end(shop, "web", EXIT_0)
    shop.start_fault = lambda _: EXIT_0
    await stop(shop)
    assert (await start(shop)).succeeded
    assert not (await start(shop, "web")).succeeded


@simulated
async def test_start_waits_for_an_ended_dependency(shop: AppCluster):
    services = {"db": DB | NO, "web": after("web", "db") | NO, "other": {"image": "x", **NO}}
    await shop.deploy(project(**services) | VOLUMES)
    await end(shop, "db", EXIT_0)
    await end(shop, "web")
    await end(shop, "other")
    assert (await start(shop, "web")).succeeded
    assert states(shop) == {"db": "running", "other": "failing", "web": "running"}
    [db], [web] = (map(shop.memory.task, shop.running(name)) for name in ("db", "web"))
    assert web.created_at >= db.status.timestamp


@simulated
async def test_seed_on_data_runs_again_only_if_it_is_named(shop: AppCluster):
    document = project(db=DB, seed=after("job", "db") | NO) | VOLUMES
    await shop.deploy(document)
    await asyncio.sleep(20)
    assert startable(shop) == []
    assert (await start(shop)).summary.startswith("No changes")
    assert "db has data" in shop.notices
    assert "`shoal app start shop/seed`" in shop.notices
    await stop(shop)
    assert (await start(shop)).succeeded
    assert (await shop.deploy(document)).summary.startswith("No changes")
    assert len(tasks(shop, "seed")) == 1
    assert (await start(shop, "seed")).succeeded
    assert len(tasks(shop, "seed")) == 2


@simulated
async def test_worker_without_data_starts_with_its_app_unless_that_was_stopped(
    shop: AppCluster,
):
    document = project(worker={"image": "worker", **NO})
    await shop.deploy(document)
    await end(shop, "worker", EXIT_0)
    assert (await shop.deploy(document)).summary.startswith("No changes")
    await stop(shop)
    await start(shop)
    assert not shop.running("worker")
    await start(shop)
    assert shop.running("worker")
    await asyncio.sleep(700)
    await end(shop, "worker", EXIT_0)
    assert (await shop.deploy(document)).summary == "Deployed shop version 1"
    assert shop.running("worker")


@simulated
async def test_worker_with_data_that_was_stopped_by_hand_starts_with_its_app(shop: AppCluster):
    await shop.deploy(project(db=DB | NO) | VOLUMES)
    by_hand = TaskStatus(state=TaskState.COMPLETE, message=Why.STOPPED_BY_HAND().text)
    await end(shop, "db", by_hand)
    assert (await start(shop)).succeeded
    assert shop.running("db")


@simulated
async def test_failed_job_runs_again_if_it_is_named_and_a_completed_one_never(shop: AppCluster):
    shop.start_fault = lambda _: CRASH
    await shop.deploy(
        project(batch={"image": "job", "deploy": {"mode": "replicated-job"}, **NO})
    )
    shop.start_fault = lambda _: None
    await start(shop)
    assert "`shoal app start shop/batch`" in shop.notices
    assert len(tasks(shop, "batch")) == 1
    assert (await start(shop, "batch")).succeeded
    assert states(shop) == {"batch": "completed"}
    assert not (await start(shop, "batch")).changed
    assert "`shoal run shop/batch`" in shop.notices
    assert len(tasks(shop, "batch")) == 2


@simulated
async def test_start_ends_the_pause_of_an_update_whose_only_task_has_crashed(shop: AppCluster):
    settings = {"deploy": {"update_config": {"failure_action": "pause"}}, **NO}
    await shop.deploy(project(web={"image": "old", **settings}))
    shop.start_fault = lambda _: CRASH
    await shop.deploy(project(web={"image": "new", **settings}))
    assert states(shop) == {"web": "paused"}
    shop.start_fault = lambda _: None
    assert (await start(shop)).succeeded
    assert (states(shop), shop.images()) == ({"web": "running"}, {"web": "new"})
    assert shop.service("web").update is None


@simulated
async def test_start_does_not_spread_a_failed_release_to_other_replicas(shop: AppCluster):
    settings = {"deploy": {"replicas": 2, "update_config": {"failure_action": "pause"}}, **NO}
    await shop.deploy(project(web={"image": "old", **settings}))
    shop.start_fault = lambda _: CRASH
    await shop.deploy(project(web={"image": "new", **settings}))
    old = shop.running("web")
    assert not (await start(shop)).succeeded
    await asyncio.sleep(60)
    assert len(old) == 1
    assert shop.running("web") == old


@simulated
async def test_command_for_one_service_repeats_no_seed_that_it_depends_on(shop: AppCluster):
    seed = {"image": "once", **NO}
    await shop.deploy(project(seed=seed, web=after("web", "seed", "started")))
    assert (await restart(shop, "web")).succeeded
    await stop(shop, "web")
    assert (await start(shop, "web")).succeeded
    assert len(tasks(shop, "seed")) == 1


@simulated
async def test_privileged_service_that_has_exited_holds_up_no_deployer(shop: AppCluster):
    certbot = WEB | {"cap_add": ["SYS_ADMIN"]}
    await shop.deploy(project(certbot=certbot, web="web"))
    await end(shop, "certbot", EXIT_0)
    await shop.manager.create(account(*DEPLOYER))
    with acting_as(caller(*DEPLOYER)):
        assert (await shop.deploy(project(certbot=certbot, web="web:2"))).succeeded
        assert "service certbot has ended, and only an admin may start it" in shop.notices
        await stop(shop, "web")
        assert [failure.service for failure in (await start(shop)).failures] == ["certbot"]
    assert "only an admin may start it" in shop.notices
    assert (len(tasks(shop, "certbot")), len(shop.running("web"))) == (1, 1)


@pytest.mark.parametrize(
    ("names", "settings"),
    [((), {}), (("migrate",), {}), (("migrate",), {"network_mode": "service:web"})],
)
def test_restart_runs_a_finished_migration_once_more(names, settings):
    @simulated
    async def run(shop: AppCluster):
        document = project(web=WEB, migrate={"image": "once", **NO, **settings})
        await shop.deploy(document)
        assert (await restart(shop, *names)).succeeded
        await asyncio.sleep(60)
        ended = shop.memory.tasks_of_service(shop.service("migrate").id)
        assert [task.status.state for task in ended] == [TaskState.COMPLETE] * 2
        assert (await shop.deploy(document)).summary.startswith("No changes")

    run()
