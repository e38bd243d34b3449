"""A service without `restart` that has never listened gets a few attempts, or only one."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.state.app_policies.roles import Kind, role
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.placed_apps import volume
from tests.unit.manager.apps.policies.test_first_starts import timed
from tests.unit.manager.apps.port_watching import WatchedPorts, watching_ports

DATA = {"volumes": [volume("data")]}
FAILED = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")


def app(name: str = "seed", image: str = "crash", **keys):
    seed = after(image, "db", "started") | keys
    return project(db={"image": "db"} | DATA, **{name: seed}) | {"volumes": {"data": {}}}


@pytest.mark.parametrize(
    ("name", "keys"), [("seed", {}), ("seed", DATA), ("db-migrate", {}), ("import", DATA)]
)
def test_failed_seed_runs_once_per_deploy_after_its_database_listens(name, keys) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        shop, ports.opens_after["db"] = ports.shop, 12
        verdict, seconds = await timed(shop, shop.deploy(app(name, **keys)))
        (failure,) = verdict.failures
        assert "gets one attempt" in failure.outcome
        assert seconds < 22
        await asyncio.sleep(600)
        (database,), (seed,) = ports.runs("db"), ports.runs(name)
        assert (seed.created_at - database.reported_at).total_seconds() >= 12
        for count, image in enumerate(("crash", "crash", "crash:2"), start=2):
            (failure,) = (await shop.deploy(app(name, image, **keys))).failures
            assert "gets one attempt" in failure.outcome
            await asyncio.sleep(600)
            assert len(ports.runs(name)) == count
        assert (await shop.deploy(app(name, "once", **keys))).succeeded

    run()


@watching_ports
async def test_dependency_that_never_listens_delays_a_seed_by_30_seconds(ports) -> None:
    verdict, seconds = await timed(ports.shop, ports.shop.deploy(app(image="once")))
    assert (verdict.succeeded, 30 < seconds < 40) == (True, True)


@watching_ports
async def test_seed_waits_longer_for_a_server_that_it_names(ports) -> None:
    ports.opens_after["db"] = 50
    document = app(image="once", environment={"URL": "http://db:9200"})
    verdict, seconds = await timed(ports.shop, ports.shop.deploy(document))
    assert (verdict.succeeded, 50 < seconds < 70) == (True, True)


@watching_ports
async def test_seed_waits_for_a_database_that_is_still_starting(ports) -> None:
    ports.opens_after["db"] = 0
    document = app(environment={"URL": "http://db:9200"})
    document["services"]["db"]["image"] = "slow"
    await ports.shop.deploy(document)
    assert len(ports.runs("seed")) == 1


@watching_ports
async def test_failure_before_an_undeclared_database_listens_is_no_attempt(ports) -> None:
    ports.opens_after["db"] = 8
    document = app(environment={"DATABASE_URL": "postgres://db/shop"}, depends_on={})
    await ports.shop.deploy(document)
    await asyncio.sleep(600)
    (database,), runs = ports.runs("db"), ports.runs("seed")
    ages = [(run.created_at - database.reported_at).total_seconds() for run in runs]
    assert ages[0] < 8 <= ages[-1] < 20


@watching_ports
async def test_new_task_of_the_database_does_not_revive_a_failed_seed(ports) -> None:
    ports.opens_after["db"] = 2
    await ports.shop.deploy(app())
    document = app()
    document["services"]["db"]["image"] = "db:2"
    await ports.shop.deploy(document, services=("db",))
    await asyncio.sleep(600)
    assert (len(ports.runs("db")), len(ports.runs("seed"))) == (2, 1)


@pytest.mark.parametrize("name", ["loader", "seed"])
def test_restart_key_repeats_a_service_for_ever(name) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["db"] = 0
        await ports.shop.deploy(app(name, restart="on-failure"))
        await asyncio.sleep(30)
        assert len(ports.runs(name)) > 6

    run()


@pytest.mark.parametrize("keys", [{}, {"depends_on": {}}], ids=["depends_on", "alone"])
def test_unknown_name_gets_eight_attempts_for_each_deploy(keys) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        shop, ports.opens_after["db"] = ports.shop, 0
        (failure,) = (await shop.deploy(app("loader", **keys))).failures
        assert "so it gets 8 attempts" in failure.outcome
        await asyncio.sleep(1200)
        first = len(ports.runs("loader"))
        assert 8 <= first <= 10  # those before the database was seen to listen do not count
        assert not (await shop.deploy(app("loader", **keys))).succeeded
        await asyncio.sleep(1200)
        assert first < len(ports.runs("loader")) <= first + 9
        assert (await shop.deploy(app("loader", "once", **keys))).succeeded

    run()


def fail_until(ports: WatchedPorts, name: str, seconds: float) -> None:
    """Let a service's tasks exit at once for that long."""
    clock = ports.shop.manager.clock
    end = clock.now() + timedelta(seconds=seconds)
    ports.shop.start_fault = lambda task: (
        FAILED if task.service_spec.name == f"shop_{name}" and clock.now() < end else None
    )


@pytest.mark.parametrize(
    ("listens_after", "ready_after", "keys"),
    [
        (0, 110, {}),
        (25, 130, {}),
        (25, 130, {"depends_on": {}}),
        (110, 200, {"environment": {"URL": "postgres://db/shop"}}),
    ],
)
def test_server_that_exits_until_its_database_is_ready_comes_up(
    listens_after, ready_after, keys
) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["db"] = listens_after
        fail_until(ports, "api", ready_after)
        await ports.shop.deploy(app("api", "api", **keys))
        await asyncio.sleep(300)
        assert len(ports.shop.running("api")) == 1

    run()


@pytest.mark.parametrize(("ready_after", "up_after"), [(180, 270), (590, 630)])
def test_server_comes_up_with_a_slow_database_outside_the_cluster(ready_after, up_after):
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        fail_until(ports, "api", ready_after)
        ports.shop.start(ports.shop.deploy(project(api="api")))
        await asyncio.sleep(up_after)
        assert len(ports.shop.running("api")) == 1

    run()


@watching_ports
async def test_database_of_another_app_excuses_failures_while_it_starts(ports) -> None:
    shop = ports.shop
    shop.start_fault = lambda task: TaskStatus(state=TaskState.STARTING)
    shop.start(shop.deploy(project(db="db"), app="infra"))
    await asyncio.sleep(5)
    fail_until(ports, "api", 100)
    document = project(api={"image": "api", "environment": {"URL": "postgres://db/shop"}})
    shared = {"networks": {"default": {"name": "infra_default", "external": True}}}
    shop.start(shop.deploy(document | shared))
    await asyncio.sleep(115)
    assert [task.failures for task in ports.runs("api")] == [0]
    (database,) = shop.memory.tasks_of_service(shop.memory.service_named("infra_db").id)
    await shop.report(database, TaskStatus(state=TaskState.RUNNING))


@watching_ports
async def test_reboot_uses_up_no_attempt(ports) -> None:
    await ports.shop.deploy(project(worker="worker"))
    rebooted = Why.EXITED_BECAUSE(255, inner=Why.ENDED_BY_SHUTDOWN()).text
    await ports.shop.report(ports.runs("worker")[0], replace(FAILED, err=rebooted))
    await asyncio.sleep(10)
    assert [task.failures for task in ports.runs("worker")] == [0, 0]


@pytest.mark.parametrize(("opens_after", "age"), [(0, 0), (None, 700)], ids=["port", "uptime"])
def test_service_that_has_listened_or_run_for_long_is_always_restarted(opens_after, age):
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        shop, ports.opens_after["api"] = ports.shop, opens_after
        await shop.deploy(project(api={"image": "api", "deploy": {"replicas": 2}}))
        await asyncio.sleep(age)
        fail_until(ports, "api", 400)
        for task in ports.runs("api"):
            await shop.report(task, FAILED)
        await asyncio.sleep(420)
        assert len(shop.running("api")) == 2

    run()


@pytest.mark.slow
@watching_ports
async def test_dependency_that_keeps_crashing_does_not_excuse_failures_for_ever(ports) -> None:
    document = app("loader", environment={"URL": "http://db:80"}, depends_on={})
    document["services"]["db"] |= {"image": "crash", "restart": "always"}
    await ports.shop.deploy(document)
    await asyncio.sleep(1300)
    runs = len(ports.runs("loader"))
    await asyncio.sleep(400)
    assert len(ports.runs("loader")) == runs


@watching_ports
async def test_seed_that_listens_is_a_server_and_is_restarted(ports) -> None:
    shop, ports.opens_after["cassandra-seed"] = ports.shop, 8
    verdict, seconds = await timed(shop, shop.deploy(project(**{"cassandra-seed": "server"})))
    assert (verdict.succeeded, seconds < 15) == (True, True)
    assert role(shop.memory, shop.service("cassandra-seed")).kind is Kind.SERVER
    (task,) = ports.runs("cassandra-seed")
    await shop.report(task, FAILED)
    await asyncio.sleep(30)
    assert len(shop.running("cassandra-seed")) == 1
