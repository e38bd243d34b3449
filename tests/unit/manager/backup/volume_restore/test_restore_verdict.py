"""A restore is judged like a deploy, restarts clients, and refuses what cannot work."""

import asyncio

import pytest

from manager.apps.rollout.service_stops import stopping
from manager.state.replicas import is_asleep, rescaling
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.defaults import is_job
from shoal.model.objects import TaskStatus
from shoal.model.shoal_labels import CHECK_DATA
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import EXIT, after, project
from tests.unit.manager.apps.canary_cluster import turn_on_ingress
from tests.unit.manager.apps.database_nodes import DATA, HOME
from tests.unit.manager.apps.volumes.test_container_data import Nodes
from tests.unit.manager.backup.backed_up_apps import MINUTE, NODES, app_with, simulated
from tests.unit.manager.backup.volume_restore.test_app_restore import deployer, has_step

CRASHED = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
WEB = after("app", "data", "started")


def on(node: str) -> dict:
    return {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}}


async def backed_up(apps, data=None, content="old", **others) -> None:
    document = app_with("data", **data or {})
    document["services"] |= project(**others)["services"]
    await apps.deploy(document)
    apps.write(shop_data=content)
    await apps.schedule(cron="@yearly")
    apps.write(shop_data="present")


def on_old_data(apps, service: str, *statuses: tuple[float, TaskStatus]) -> None:
    """Have the service's new tasks report these statuses, each after its seconds."""

    def fault(task):
        if task.service_spec.name != f"shop_{service}" or apps.content("shop_data") != "old":
            return None
        for delay, status in statuses:
            apps.cluster.start(apps.cluster.report(task, status, delay))
        return TaskStatus(state=TaskState.STARTING)

    apps.cluster.start_fault = fault


def crash_on_old_data(apps, service: str = "data") -> None:
    on_old_data(apps, service, (0.2, TaskStatus(state=TaskState.RUNNING)), (2, CRASHED))


def task_ids(apps, name: str) -> set[str]:
    return {task.id for task in apps.memory.tasks_of_service(apps.cluster.service(name).id)}


async def effects(apps) -> str:
    return "\n".join((await apps.call(apps.handlers.plan, RestoreRequest())).effects)


@pytest.mark.parametrize("restart", ["always", "no", "on-failure:2"])
def test_crash_fails_the_restore_and_its_undo_works(restart: str) -> None:
    @simulated
    async def run(apps) -> None:
        await backed_up(apps, {"restart": restart}, web=WEB)
        crash_on_old_data(apps)
        web = task_ids(apps, "web")
        failed = await apps.restore()
        assert f"data: {EXIT}" in failed.error
        assert "The data is restored" in failed.error
        assert f"`shoal app restore --app shop --backup {failed.undo}`" in failed.error
        assert (apps.content("shop_data"), task_ids(apps, "web")) == ("old", web)
        (failure,) = (await apps.call(apps.handlers.restore_status)).failures
        assert failure.task_id in task_ids(apps, "data")
        assert (await apps.restore(backup=failed.undo)).error == ""
        assert apps.content("shop_data") == "present"
        assert apps.cluster.running("data")
        assert not (await apps.call(apps.handlers.restore_status)).failures

    run()


@pytest.mark.parametrize("keys", [{}, {"restart": "no"}, {"restart": "on-failure"}])
def test_server_that_exits_with_0_fails_the_restore_and_becomes_no_job(keys: dict) -> None:
    @simulated
    async def run(apps) -> None:
        await backed_up(apps, keys)
        on_old_data(apps, "data", (2, TaskStatus(state=TaskState.COMPLETE)))
        failed = await apps.restore()
        assert "not all services work after the restore: data: " in failed.error
        await asyncio.sleep(MINUTE)
        assert not is_job(apps.cluster.service("data").spec)
        assert (await apps.restore(backup=failed.undo)).error == ""
        assert apps.cluster.running("data")

    run()


@simulated
async def test_loader_that_outlasts_a_failed_restore_still_becomes_a_job(apps) -> None:
    await backed_up(apps, loader=WEB)
    crash_on_old_data(apps)
    assert EXIT in (await apps.restore()).error
    await apps.cluster.report(newest(apps, "loader"), TaskStatus(state=TaskState.COMPLETE), 1)
    await asyncio.sleep(MINUTE)
    assert is_job(apps.cluster.service("loader").spec)


@simulated
async def test_new_leader_reports_the_crash_and_a_deploy_fixes_it(apps) -> None:
    await backed_up(apps)
    crash_on_old_data(apps)
    await apps.begin_restore()
    await apps.restored(when=has_step("Starting"))
    await apps.change_leader()
    assert EXIT in (await apps.restored()).error
    apps.cluster.start_fault = lambda _: None
    await apps.deploy(app_with("data", image="fixed"))


@simulated
async def test_sleeping_service_is_woken_and_judged(apps) -> None:
    await turn_on_ingress(apps.manager)
    await backed_up(apps, {"x-shoal-domain": "shop.test:80", "x-shoal-scale": {"min": 0}})
    service = apps.cluster.service("data")
    await apps.manager.write(*rescaling(apps.memory, service, 0, "idle", apps.now()))
    assert is_asleep(apps.memory, service)
    crash_on_old_data(apps)
    assert f"data: {EXIT}" in (await apps.restore()).error


@simulated
async def test_restore_waits_for_a_slow_start(apps) -> None:
    await backed_up(apps)
    on_old_data(apps, "data", (6 * MINUTE, TaskStatus(state=TaskState.RUNNING)))
    restore = await apps.restore()
    awaited = "Waiting for shop_data: 0/1, starting: waiting for its health check or port"
    assert (restore.error, restore.steps[-1]) == ("", awaited)


@pytest.mark.slow
@simulated
async def test_restore_ends_if_a_service_never_gets_ready(apps) -> None:
    await backed_up(apps)
    on_old_data(apps, "data")
    assert "data: not ready after 30 minutes" in (await apps.restore()).error


@simulated
async def test_service_that_does_not_respond_fails_the_restore(apps) -> None:
    await backed_up(apps)
    assert not (await apps.cluster.deploy(app_with("data", image="silent"))).succeeded
    assert "data: is running, but did not respond" in (await apps.restore()).error


@simulated
async def test_clients_restart_once_and_seeds_do_not(apps) -> None:
    shared = {"environment": {"DB_HOST": "data", "CACHE_HOST": "cache"}}
    others = {
        "seed": after("once", "data", "started") | {"restart": "no"},
        "web": after("web", "seed", "completed_successfully") | {"restart": "no"},
        "worker": {"image": "worker", **shared},
        "cache": {"image": "cache", **shared},
        "docs": "docs",
    }
    await backed_up(apps, shared, **others)
    before, versions = {name: task_ids(apps, name) for name in others}, apps.cluster.versions()
    assert "restart afterwards: shop_web, shop_worker." in await effects(apps)
    assert "if they use a restored one: shop_docs." in await effects(apps)
    await apps.begin_restore()
    await apps.restored(when=has_step("Restarting"))
    await asyncio.sleep(3)
    await apps.change_leader()
    assert (await apps.restored()).error == ""
    new = {name: len(task_ids(apps, name) - before[name]) for name in others}
    assert new == {"seed": 0, "web": 1, "worker": 1, "cache": 0, "docs": 0}
    assert apps.cluster.versions() == versions


@pytest.mark.parametrize(("seconds", "works"), [(MINUTE, True), (3 * MINUTE, False)])
def test_client_may_exit_only_while_its_database_starts(seconds: int, works: bool) -> None:
    @simulated
    async def run(apps) -> None:
        await backed_up(apps, web=WEB)
        crash_on_old_data(apps, "web")
        await apps.begin_restore()
        await apps.restored(when=has_step("Restarting"))
        await asyncio.sleep(seconds)
        apps.cluster.start_fault = lambda _: None
        error = (await apps.restored()).error
        assert error == "" if works else f"web: {EXIT}" in error

    run()


@simulated
async def test_client_on_a_down_node_is_a_warning(apps) -> None:
    await backed_up(apps, {"on": "m1"}, web=WEB | on("w1"))
    await apps.set_up(NODES["w1"], is_up=False)
    restore = await apps.restore()
    assert restore.error == ""
    assert "w1" in restore.steps[-1]


@simulated
async def test_deployer_restarts_no_privileged_client(apps) -> None:
    await backed_up(apps, web=WEB | {"cap_add": ["SYS_ADMIN"]})
    before = task_ids(apps, "web")
    with deployer():
        assert "not restarted: only an admin" in await effects(apps)
        await apps.begin_restore()
    assert ((await apps.restored()).error, task_ids(apps, "web")) == ("", before)


@simulated
async def test_client_with_data_outside_volumes_is_not_restarted(apps) -> None:
    await backed_up(apps, web=WEB)
    apps.manager.outside.ask_agent = Nodes(apps.cluster).answer
    before = task_ids(apps, "web")
    assert "not restarted: a restart loses the data outside" in await effects(apps)
    assert ((await apps.restore()).error, task_ids(apps, "web")) == ("", before)


@simulated
async def test_stopped_service_stays_stopped_and_its_client_is_not_judged(apps) -> None:
    await backed_up(apps, web=WEB)
    await apps.manager.write(*stopping(apps.memory, apps.cluster.service("data"), apps.now()))
    crash_on_old_data(apps, "web")
    assert ((await apps.restore()).error, apps.cluster.running("data")) == ("", set())


@simulated
async def test_restore_repairs_a_service_whose_update_has_paused(apps) -> None:
    pausing = {"deploy": {"update_config": {"failure_action": "pause"}}}
    await backed_up(apps, pausing)
    apps.cluster.start_fault = lambda _: None if apps.content("shop_data") == "old" else CRASHED
    changed = app_with("data", environment={"A": "b"}, **pausing)
    assert not (await apps.cluster.deploy(changed)).succeeded
    assert (await apps.restore()).error == ""


def postgres(major: int, **more) -> dict:
    mount = {"type": "volume", "source": "data", "target": HOME if major >= 18 else DATA}
    return {"image": f"postgres:{major}", "volumes": [mount], **more}


@pytest.mark.parametrize(
    ("service", "files", "refusal"),
    [
        (postgres(17), {"": "16"}, "17 cannot open the files of PostgreSQL 16"),
        (postgres(16), {"": "17"}, "16 cannot open the files of PostgreSQL 17"),
        (postgres(18), {"": "17"}, "would fail or start empty"),
        (postgres(17), {"pgdata": "17"}, "would fail or start empty"),
        (postgres(18), {"17/docker": "17", "18/docker": "18"}, ""),
        (postgres(17, entrypoint=["/convert.sh"]), {"": "16"}, ""),
        (postgres(17, deploy={"labels": {CHECK_DATA: "false"}}), {"": "16"}, ""),
    ],
)
def test_only_files_that_cannot_work_are_refused(service, files, refusal: str) -> None:
    @simulated
    async def run(apps) -> None:
        await backed_up(apps, service)
        apps.disks.postgres_versions["old"] = files
        before = task_ids(apps, "data")
        if refusal:
            assert refusal in (await apps.restore()).error
            assert (apps.content("shop_data"), task_ids(apps, "data")) == ("present", before)
        assert (await apps.restore(skip_data_check=bool(refusal))).error == ""
        assert apps.content("shop_data") == "old"

    run()


@simulated
async def test_undo_is_refused_only_after_a_change_of_the_service(apps) -> None:
    await backed_up(apps, postgres(17))
    apps.disks.postgres_versions["present"] = {"": "16"}
    undo = (await apps.restore()).undo
    assert (await apps.restore(backup=undo)).error == ""
    await apps.deploy(app_with("data", **postgres(17, environment={"A": "b"})))
    assert "--skip-data-check" in (await apps.restore(backup=undo)).error


INITIATE = ["mongosh", "--host", "db", "--eval", "rs.initiate()"]


async def replica_set(apps, condition: str = "started", db: str = "db", **init) -> None:
    """Only a volume named `db` is dumped."""
    document = app_with(db)
    document["services"] |= project(
        init=after("job", db, condition) | {"command": INITIATE, **init},
        seed=after("once", db, "started"),
        web=after("app", db, "started"),
    )["services"]
    await apps.deploy(document)
    await asyncio.sleep(MINUTE)
    apps.write(**{f"shop_{db}": "old"})
    await apps.schedule(cron="@yearly")


def newest(apps, name: str):
    return max(map(apps.memory.task, task_ids(apps, name)), key=lambda task: task.created_at)


@pytest.mark.parametrize("condition", ["started", "healthy"])
@pytest.mark.parametrize("keys", [{}, {"restart": "no"}])
def test_replica_set_is_initiated_once_before_clients_restart(condition, keys) -> None:
    @simulated
    async def run(apps) -> None:
        await replica_set(apps, condition, **keys)
        started, versions = [], apps.cluster.versions()
        apps.cluster.start_fault = lambda task: started.append(task.service_spec.name)
        assert "Job shop_init runs again" in await effects(apps)
        await apps.begin_restore()
        await apps.restored(when=has_step("Running shop_init"))
        await asyncio.sleep(3)
        await apps.change_leader()
        assert (await apps.restored()).error == ""
        assert started == ["shop_db", "shop_init", "shop_web"]
        assert newest(apps, "init").reported_at <= newest(apps, "web").created_at
        assert apps.cluster.versions() == versions

    run()


@pytest.mark.parametrize("keys", [{}, {"restart": "no"}, {"restart": "on-failure"}])
def test_failed_initiation_fails_the_restore_and_the_next_makes_the_set_healthy(keys) -> None:
    @simulated
    async def run(apps) -> None:
        await replica_set(apps, **keys)
        faults = {"shop_db": TaskStatus(state=TaskState.STARTING), "shop_init": CRASHED}
        apps.cluster.start_fault = lambda task: faults.get(task.service_spec.name)
        web = task_ids(apps, "web")
        assert f"after the restore: init: {EXIT}" in (await apps.restore()).error
        assert task_ids(apps, "web") == web
        await apps.begin_restore()
        del faults["shop_init"]
        await apps.restored(when=has_step("Running shop_init"))
        await apps.cluster.report(newest(apps, "db"), TaskStatus(state=TaskState.RUNNING), 15)
        assert (await apps.restored()).error == ""

    run()


@simulated
async def test_crashed_database_ends_the_wait_for_its_initiation(apps) -> None:
    await replica_set(apps)
    faults = {"shop_db": CRASHED, "shop_init": TaskStatus(state=TaskState.RUNNING)}
    apps.cluster.start_fault = lambda task: faults.get(task.service_spec.name)
    error = (await apps.restore()).error
    assert f"db: {EXIT}" in error
    assert "init:" not in error


@pytest.mark.parametrize(
    ("keys", "effect"),
    [
        ({"db": "data"}, "restart afterwards: shop_web."),
        ({"cap_add": ["SYS_ADMIN"]}, "does not run again: only an admin"),
        ({"command": [*INITIATE, "--eval", "db.a.insertOne({})"]}, "may also change data"),
        ({"command": [*INITIATE, "/unread.js"]}, "may also change data"),
        ({"command": ["sh", "-c", "mongo --eval 'rs.initiate()'; npm run up"]}, "change data"),
    ],
)
def test_initiation_that_is_needless_or_unsafe_does_not_run_again(keys, effect) -> None:
    @simulated
    async def run(apps) -> None:
        await replica_set(apps, **keys)
        before = task_ids(apps, "init")
        with deployer():
            assert effect in await effects(apps)
            await apps.begin_restore()
        assert ((await apps.restored()).error, task_ids(apps, "init")) == ("", before)

    run()
