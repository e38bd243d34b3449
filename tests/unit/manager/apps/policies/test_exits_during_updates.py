"""Exits do not count while the same change has a dependency down."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import after, simulated
from tests.unit.manager.apps.canary_cluster import web, with_canaries
from tests.unit.manager.apps.policies.test_early_exits import exit_until
from tests.unit.manager.apps.policies.test_first_starts import timed, with_data
from tests.unit.manager.apps.test_stop_and_start import restart

STOP_FIRST = {
    "deploy": {"update_config": {"order": "stop-first", "failure_action": "rollback"}}
}


def release(number: int, db: str = "slow", api: str = "api", **more) -> dict:
    """The database takes 30 s to listen, and its client waits only for its start."""
    env = {"environment": {"RELEASE": str(number)}}
    return with_data({"image": db, **env}, api=after(api, "db", "started") | env | more)


@pytest.mark.parametrize("more", [{}, STOP_FIRST, {"deploy": {"replicas": 3}}])
def test_client_that_exits_until_its_database_listens_is_not_rolled_back(more) -> None:
    @simulated
    async def run(shop) -> None:
        await shop.deploy(release(1, **more))
        exit_until(shop, "api", lambda: shop.running("db"))
        assert (await shop.deploy(release(2, api="api:2", **more))).succeeded
        await asyncio.sleep(60)
        tasks = map(shop.memory.task, shop.running("api"))
        assert {task.spec_version for task in tasks} == {2}
        assert shop.images()["api"] == "api:2"

    run()


@simulated
async def test_client_that_only_names_its_database_is_not_rolled_back(shop) -> None:
    def named(number: int) -> dict:
        env = {"RELEASE": str(number), "DATABASE_URL": "postgres://db:5432/shop"}
        return release(number, depends_on={}, environment=env)

    await shop.deploy(named(1))
    exit_until(shop, "api", lambda: shop.running("db") & {t.id for t in new_tasks()})

    def new_tasks():
        return (task for task in shop.memory.tasks() if task.spec_version == 2)

    assert (await shop.deploy(named(2))).succeeded


@simulated
async def test_database_that_outlasts_the_wait_for_its_port_gets_more_time(shop) -> None:
    await shop.deploy(release(1))
    report = shop.report

    async def report_closed_ports(task, status, delay=0) -> None:
        if task.service_spec.name == "shop_db" and status.state is TaskState.RUNNING:
            status = replace(status, message=Why.STARTED_WITHOUT_PORTS().text)
        await report(task, status, delay)

    shop.report = report_closed_ports
    began = shop.manager.clock.now()
    exit_until(shop, "api", lambda: (shop.manager.clock.now() - began).seconds > 70)
    assert (await shop.deploy(release(2))).succeeded


@pytest.mark.parametrize("depends_on", [{}, {"db": {"condition": "service_started"}}])
def test_services_that_name_each_other_excuse_no_crashes_of_each_other(depends_on) -> None:
    def shared(number: int) -> dict:
        env = {"RELEASE": str(number), "DB_HOST": "db", "APP_URL": "http://api"}
        common = {"image": "app", "environment": env, **STOP_FIRST}
        return with_data(common, api=common | {"depends_on": depends_on})

    @simulated
    async def run(shop) -> None:
        await shop.deploy(shared(1))
        exited = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
        shop.start_fault = lambda task: exited if task.spec_version == 2 else None
        verdict, seconds = await timed(shop, shop.deploy(shared(2)))
        assert (verdict.succeeded, seconds < 25) == (False, True)

    run()


@simulated
async def test_restart_of_a_database_and_its_client_succeeds(shop) -> None:
    await shop.deploy(release(1))
    exit_until(shop, "api", lambda: shop.running("db"))
    assert (await restart(shop)).succeeded


@simulated
async def test_client_may_exit_until_a_new_dependency_is_ready(shop) -> None:
    await shop.deploy({"services": {"api": {"image": "api"}}})
    exit_until(shop, "api", lambda: shop.running("db"))
    assert (await shop.deploy(release(2))).succeeded


@with_canaries
async def test_candidate_may_exit_until_its_database_listens(cluster) -> None:
    shop = cluster.shop
    await shop.deploy(release(1, **web("api")))
    exited = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
    shop.start_fault = lambda task: (
        None if task.service_spec.name == "shop_db" or shop.running("db") else exited
    )
    assert (await shop.deploy(release(2, **web("api:2")))).succeeded


@pytest.mark.parametrize(("db", "most"), [("db", 15), ("slow", 55)])
def test_crashing_client_is_rolled_back_once_its_database_is_ready(db, most) -> None:
    @simulated
    async def run(shop) -> None:
        await shop.deploy(release(1, db))
        verdict, seconds = await timed(shop, shop.deploy(release(2, db, "crash")))
        assert (verdict.failures[0].rolled_back, seconds < most) == (True, True)

    run()


@simulated
async def test_database_of_the_previous_deploy_excuses_no_exit(shop) -> None:
    await shop.deploy(release(1))
    await shop.deploy(release(2))
    verdict, seconds = await timed(shop, shop.deploy(release(2, api="crash")))
    assert (verdict.failures[0].rolled_back, seconds < 15) == (True, True)


@simulated
async def test_client_that_is_not_restarted_is_rolled_back(shop) -> None:
    await shop.deploy(release(1, restart="no"))
    exit_until(shop, "api", lambda: shop.running("db"))
    assert (await shop.deploy(release(2, api="api:2", restart="no"))).failures[0].rolled_back
    assert shop.images()["api"] == "api"


@simulated
async def test_crashing_database_excuses_its_client_only_until_it_is_back(shop) -> None:
    await shop.deploy(release(1, "db"))
    verdict, seconds = await timed(shop, shop.deploy(release(2, "crash", "crash")))
    assert (verdict.succeeded, seconds < 60) == (False, True)
    assert shop.images() == {"db": "db", "api": "api"}
