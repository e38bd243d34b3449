"""Finished jobs whose data was removed, renamed or restored."""

import asyncio

import pytest

from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.changes import Delete
from shoal.model.states import TaskState
from tests.unit.manager.api.manager_api import HOSTNAMES
from tests.unit.manager.apps.app_cluster import after
from tests.unit.manager.apps.policies.test_one_shots import states, task_states
from tests.unit.manager.apps.policies.test_unhealthy_tasks import CRASH
from tests.unit.manager.apps.test_imported_apps import JOB, import_seed
from tests.unit.manager.apps.test_stop_and_start import start, stop, tasks
from tests.unit.manager.backup.backed_up_apps import app_with, simulated

ADVICE = "If it is needed, run `shoal run shop/migrate`"


def shop(**migration):
    document = app_with("db", "files")
    document["services"] |= {
        "migrate": after("once", "db") | migration,
        "seed": after("once", "db") | {"restart": "no"},
        "web": after("web", "migrate", "completed_successfully"),
    }
    return document


def runs(apps, name="migrate"):
    return task_states(apps.cluster, name).count(TaskState.COMPLETE)


async def deployed_and_emptied(apps, document, volume="shop_db", nodes=tuple(HOSTNAMES)):
    await apps.deploy(document)
    await stop(apps.cluster)
    apps.disks.contents.pop((apps.home(volume), volume))
    for node in nodes:
        await apps.disks.report(node)


@simulated
async def test_deploy_runs_an_awaited_migration_on_the_emptied_database(apps):
    cluster = apps.cluster
    await deployed_and_emptied(apps, shop())
    assert (await cluster.deploy(shop())).succeeded
    assert (runs(apps), runs(apps, "seed")) == (2, 1)
    assert "job migrate runs again, because the data of db is new" in cluster.notices
    assert "job seed does not run again, although the data of db is new" in cluster.notices
    db, migrate, web = (
        max(tasks(cluster, name), key=lambda task: task.created_at)
        for name in ("db", "migrate", "web")
    )
    assert (
        db.status.timestamp <= migrate.created_at < migrate.status.timestamp <= web.created_at
    )
    assert not (await cluster.deploy(shop())).changed


@simulated
async def test_deploy_runs_an_imported_migration_on_the_emptied_database(apps):
    await import_seed(apps.cluster)
    document = app_with("db")
    document["services"] |= {
        "seed": after("once", "db") | JOB,
        "web": after("web", "seed", "completed_successfully"),
    }
    await deployed_and_emptied(apps, document)
    assert runs(apps, "seed") == 0
    assert (await apps.cluster.deploy(document)).succeeded
    assert runs(apps, "seed") == 1
    assert "and runs again, because the data of db is new" in apps.cluster.notices


@simulated
async def test_service_stays_stopped_if_its_migration_fails_on_the_emptied_database(apps):
    await deployed_and_emptied(apps, shop())
    apps.cluster.start_fault = lambda task: CRASH if task.job_iteration is not None else None
    assert not (await apps.cluster.deploy(shop())).succeeded
    assert states(apps.cluster)["web"] == "stopped"
    apps.cluster.start_fault = lambda _: None
    assert (await apps.cluster.deploy(shop())).succeeded
    assert (runs(apps), states(apps.cluster)["web"]) == (2, "running")


@pytest.mark.parametrize("was_ready", [False, True])
def test_next_deploy_runs_the_migration_if_the_emptied_database_has_failed(was_ready):
    @simulated
    async def run(apps):
        cluster = apps.cluster
        await deployed_and_emptied(apps, shop())
        cluster.start_fault = lambda task: (
            CRASH if task.service_spec.name == "shop_db" else None
        )
        assert not (await cluster.deploy(shop())).succeeded
        await apps.disks.put(apps.home("shop_db"), "shop_db", "")
        cluster.start_fault = lambda _: None
        if was_ready:  # the owner may have filled it
            await asyncio.sleep(120)
        assert (await cluster.deploy(shop())).succeeded
        assert runs(apps) == (1 if was_ready else 2)
        assert ("`shoal run shop/migrate`" in cluster.notices) is was_ready

    run()


@simulated
async def test_deploy_runs_the_migration_on_a_renamed_volume_but_its_rollback_does_not(apps):
    await apps.deploy(shop())
    for node in HOSTNAMES:
        await apps.disks.report(node)
    await apps.deploy(shop() | {"volumes": {"db": {"name": "other"}, "files": {}}})
    assert runs(apps) == 2
    assert (await apps.cluster.rollback()).succeeded
    assert runs(apps) == 2


@pytest.mark.parametrize(
    "migration",
    [
        {"depends_on": {"db": {}, "files": {}}},
        {"volumes": [{"type": "bind", "source": "/srv/dumps", "target": "/dumps"}]},
    ],
)
def test_deploy_only_names_a_migration_that_also_has_old_data(migration):
    @simulated
    async def run(apps):
        await deployed_and_emptied(apps, shop(**migration))
        assert (await apps.cluster.deploy(shop(**migration))).succeeded
        assert runs(apps) == 1
        assert "although some data of db is new" in apps.cluster.notices
        assert ADVICE in apps.cluster.notices

    run()


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_abandoned", [False, True])
def test_volume_of_a_lost_node_is_new_only_once_it_is_abandoned(is_abandoned, is_removed):
    @simulated
    async def run(apps):
        await apps.deploy(document := shop())
        for node in HOSTNAMES:
            await apps.disks.report(node)
        await apps.set_up(home := apps.home("shop_db"), is_up=False)
        if is_removed:
            await apps.manager.write(Delete(apps.memory.node(home)))
        if is_abandoned:
            labels = {"shoal.volumes.abandon": HOSTNAMES[home]}
            document["services"]["db"]["deploy"] = {"labels": labels}
        plan = await apps.cluster.plan(document)
        actions = {change.name.removeprefix("shop_"): change.action for change in plan.values()}
        assert actions["migrate"] == ("update" if is_abandoned else "keep")

    run()


@simulated
async def test_volume_of_a_file_server_never_counts_as_new(apps):
    options = {"type": "nfs", "o": "addr=nas", "device": ":/db"}
    document = shop() | {"volumes": {"db": {"driver_opts": options}, "files": {}}}
    await apps.deploy(document)
    await stop(apps.cluster)
    for node in HOSTNAMES:
        await apps.disks.report(node)
    assert (await apps.cluster.deploy(document)).succeeded
    assert runs(apps) == 1


@simulated
async def test_deploy_names_the_migration_if_a_node_has_not_reported_its_volumes(apps):
    await deployed_and_emptied(apps, shop(), nodes=())
    assert (await apps.cluster.deploy(shop())).succeeded
    assert runs(apps) == 1
    assert "`shoal run shop/migrate`" in apps.cluster.notices


@pytest.mark.parametrize("command", ["start", "rollback", "deploy db"])
def test_other_commands_only_name_the_migration(command):
    @simulated
    async def run(apps):
        cluster = apps.cluster
        await deployed_and_emptied(apps, shop())
        commands = {
            "start": lambda: start(cluster),
            "rollback": lambda: cluster.rollback(1),
            "deploy db": lambda: cluster.deploy(shop(), services=("db",)),
        }
        assert (await commands[command]()).succeeded
        assert "migrate does not run again, although the data of db is new" in cluster.notices
        assert ADVICE in cluster.notices
        assert (await cluster.deploy(shop())).succeeded
        assert runs(apps) == 1, "the owner may have filled the database meanwhile"

    run()


@simulated
async def test_restore_names_the_migration_and_does_not_run_it(apps):
    await apps.deploy(shop())
    await apps.schedule()
    await apps.back_up()
    plan = await apps.call(apps.handlers.plan, RestoreRequest())
    said = f"job migrate does not run again, although the data of shop_db is restored. {ADVICE}"
    assert said.lower() in "\n".join(plan.effects).lower()
    await apps.restore()
    assert (await apps.cluster.deploy(shop())).succeeded
    assert runs(apps) == 1
