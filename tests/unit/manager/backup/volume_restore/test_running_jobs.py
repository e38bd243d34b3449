"""A restore ends the app's running jobs before it replaces the data."""

import asyncio
from types import SimpleNamespace
from typing import Any

from manager.api.volume_transfers import VolumeTransferHandlers
from manager.state.view import is_stopped
from shoal.model.api.apps.lifecycle import RunRequest
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.objects import Task
from shoal.model.states import TaskState
from tests.polling import until
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.test_one_off_tasks import runs
from tests.unit.manager.backup.backed_up_apps import MINUTE, app_with, simulated
from tests.unit.manager.backup.volume_restore.test_app_restore import deployer, has_step
from tests.unit.manager.backup.volume_restore.test_restore_verdict import backed_up, effects

SLOW_TO_STOP = "draining"


def cron(image: str, **keys: object) -> dict:
    deploy = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "*/10 * * * *"}}
    return {"image": image, "deploy": deploy, **keys}


def tasks_of(apps, name: str) -> list[Task]:
    return [
        task
        for task in apps.memory.tasks()
        if task.service_spec.name.startswith(f"shop_{name}")
    ]


def live_tasks(apps, name: str) -> list[Task]:
    return [task for task in tasks_of(apps, name) if not task.ended]


async def run_has_started(apps, name: str) -> None:
    await until(
        lambda: [t for t in tasks_of(apps, name) if t.status.state is TaskState.RUNNING],
        seconds=None,
        pause=1,
    )


async def deploy_with_migration(apps) -> asyncio.Task:
    await backed_up(apps)
    document = app_with("data")
    web = after("app", "migrate", "completed_successfully")
    document["services"] |= project(migrate=SLOW_TO_STOP, web=web)["services"]
    deploy = apps.cluster.start(apps.cluster.deploy(document))
    await run_has_started(apps, "migrate")
    return deploy


async def migration_outlasts_its_deploy(apps) -> None:
    await backed_up(apps)
    document = app_with("data")
    document["services"] |= project(migrate=SLOW_TO_STOP)["services"]
    await apps.deploy(document)


def restoring_hold(apps) -> HoldRequest:
    return HoldRequest(volumes=("shop_data",), target=apps.home("shop_data"), stops_jobs=True)


def volume_handlers(apps) -> Any:
    """Given a `volume_call`, a handler returns its result in place of a response."""
    return VolumeTransferHandlers(apps.manager.backend)


def volume_call(request=None, hold: str = "", flags: tuple[str, ...] = ()) -> SimpleNamespace:
    async def body(_):
        return request

    return SimpleNamespace(
        body=body,
        parts={"id": hold},
        flag=flags.__contains__,
        json=lambda value, *_: value,
        empty=lambda: None,
        request=SimpleNamespace(headers={}),
    )


@simulated
async def test_migration_stops_before_its_database_and_is_not_repeated(apps) -> None:
    await migration_outlasts_its_deploy(apps)
    assert "The running job shop_migrate is stopped" in await effects(apps)
    await apps.begin_restore()
    await apps.restored(when=has_step("Stopping shop_migrate"))
    await apps.change_leader()
    await apps.restored(when=has_step("Stopping shop_data"))
    assert not live_tasks(apps, "migrate")
    restore = await apps.restored()
    assert (restore.error, apps.content("shop_data")) == ("", "old")
    assert sum("`shoal app start shop/migrate`" in step for step in restore.steps) == 1
    assert any(step.startswith("Still stopping: waiting up to") for step in restore.steps)
    await asyncio.sleep(MINUTE)
    assert len(tasks_of(apps, "migrate")) == 1


@simulated
async def test_cron_run_is_stopped_and_the_job_keeps_its_schedule(apps) -> None:
    await backed_up(apps, report=cron("app"))
    await run_has_started(apps, "report")
    restore = await apps.restore()
    assert any("cron job shop_report is stopped" in step for step in restore.steps)
    await asyncio.sleep(5 * MINUTE)
    assert not live_tasks(apps, "report")
    await asyncio.sleep(5 * MINUTE)
    assert len(live_tasks(apps, "report")) == 1


@simulated
async def test_cron_job_that_comes_due_runs_once_after_the_restore(apps) -> None:
    await backed_up(apps, report=cron("once"))
    apps.disks.seconds = 25 * MINUTE
    await apps.begin_restore()
    await apps.restored(when=has_step("Backing up the present data"))
    stopped_at = apps.now()
    restore = await apps.restored()
    await asyncio.sleep(5)
    (run,) = (task for task in tasks_of(apps, "report") if task.created_at > stopped_at)
    assert run.created_at >= restore.updated_at


@simulated
async def test_undecided_service_is_stopped_only_if_it_is_named_like_a_job(apps) -> None:
    client = after("app", "data", "started")
    await backed_up(apps, migrate=client, mailer=client)
    assert "restart afterwards: shop_mailer." in await effects(apps)
    assert (await apps.restore()).error == ""
    assert (len(live_tasks(apps, "migrate")), len(live_tasks(apps, "mailer"))) == (0, 1)


@simulated
async def test_service_that_is_never_restarted_is_stopped_if_it_is_named_like_a_job(apps):
    once = after("app", "data", "started") | {"restart": "no"}
    names = ("migrate", "seed", "api")
    await backed_up(apps, **dict.fromkeys(names, once))
    assert (await apps.restore()).error == ""
    assert [len(live_tasks(apps, name)) for name in names] == [0, 0, 1]


@simulated
async def test_long_migration_is_stopped_but_a_long_running_worker_is_not(apps) -> None:
    once = after("app", "data", "started") | {"restart": "no"}
    await backed_up(apps, migrate=once, mailer=once)
    await asyncio.sleep(15 * MINUTE)
    assert (await apps.restore()).error == ""
    assert (len(live_tasks(apps, "migrate")), len(live_tasks(apps, "mailer"))) == (0, 1)


@simulated
async def test_one_off_task_is_removed(apps) -> None:
    await backed_up(apps, web="app")
    run = await runs(apps.cluster).create(RunRequest(service="web", detach=True))
    await run_has_started(apps, run.spec.name.removeprefix("shop_"))
    restore = await apps.restore()
    assert any(f"one-off task {run.spec.name} is stopped" in step for step in restore.steps)
    assert apps.memory.service(run.id) is None


@simulated
async def test_deployer_stops_no_privileged_job(apps) -> None:
    await backed_up(apps, report=cron("app", cap_add=["SYS_ADMIN"]))
    await run_has_started(apps, "report")
    with deployer():
        assert "only an admin can stop it" in await effects(apps)
        await apps.begin_restore()
    restore = await apps.restored()
    assert sum("shop_report keeps running" in step for step in restore.steps) == 1
    assert [task.wanted for task in tasks_of(apps, "report")] == [True]


@simulated
async def test_restore_of_a_file_waits_for_the_jobs_that_it_stops(apps) -> None:
    await migration_outlasts_its_deploy(apps)
    handlers = volume_handlers(apps)
    hold = await handlers.hold(volume_call(restoring_hold(apps)))
    assert "job shop_migrate is stopped" in hold.warnings[-1]
    assert is_stopped(apps.memory, apps.cluster.service("migrate"))
    for is_over in (False, False, True):
        await asyncio.sleep(10)
        assert (await handlers.renew(volume_call(hold=hold.id))).stopped is is_over
