"""What the history makes of jobs: old migrations that fail, and jobs that have not run yet."""

import asyncio

from manager.apps.services.spec_entries import environment_of
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.test_stop_and_start import start, stop

CRASH = TaskStatus(state=TaskState.FAILED, message="starting", err="task: non-zero exit (1)")
SHOP = """\
services:
  migrate: {image: "job:%s", environment: ["DB=${DB:-one}"]}
  web:
    image: %s
    environment: ["DB=${DB:-one}"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"""
REPORTS = """\
services:
  web: {image: "%s", environment: ["DB=${DB:-one}"]}
  report:
    image: once
    environment: ["DB=${DB:-one}"]
    deploy: {mode: replicated-job, labels: {shoal.job.schedule: "%s"}}
"""


def crash_with_typo(app: SettingsApp, service: str) -> None:
    def fault(task):
        spec = task.service_spec
        has_typo = environment_of(spec)["DB"] == "DB=typo"
        return CRASH if has_typo and spec.name == f"shop_{service}" else None

    app.cluster.start_fault = fault


async def leave_bad_release(app: SettingsApp) -> None:
    """Roll back from web:bad to web:1, whose migration fails on the newer schema."""
    await app.deploy(SHOP % (1, "web:1"))
    await app.deploy(SHOP % (2, "web:bad"))
    app.cluster.start_fault = lambda task: CRASH if task.job_iteration is not None else None
    assert not (await app.rollback()).succeeded
    assert app.cluster.images()["web"] == "web:1"
    app.cluster.start_fault = lambda _: None


@with_app
async def test_rollback_whose_job_failed_is_where_a_failed_deploy_returns(app: SettingsApp):
    await leave_bad_release(app)
    verdict = await app.deploy(SHOP % (3, "crash"))
    assert "`shoal rollback shop 3` undoes" in verdict.summary
    await app.rollback()
    assert app.cluster.images() == {"migrate": "job:1", "web": "web:1"}


@with_app
async def test_rollback_whose_job_failed_is_the_release_before_the_next(app: SettingsApp):
    await leave_bad_release(app)
    await app.deploy(SHOP % (3, "web:3"))
    await app.rollback()
    assert app.cluster.images()["web"] == "web:1"


@with_app
async def test_second_rollback_undoes_one_whose_job_failed(app: SettingsApp):
    await leave_bad_release(app)
    await app.rollback()
    assert app.cluster.images()["web"] == "web:bad"


@with_app
async def test_rollback_beside_a_service_that_is_down_counts_later(app: SettingsApp):
    shop, cluster = "services: {web: {image: '%s'}, db: {image: db}}", app.cluster
    await app.deploy(shop % "web:1")
    await app.deploy(shop % "web:bad")
    cluster.start_fault = lambda task: CRASH if task.service_spec.name == "shop_db" else None
    await cluster.report(cluster.memory.task(*cluster.running("db")), CRASH)
    assert [failure.service for failure in (await app.rollback()).failures] == ["db"]
    cluster.start_fault = lambda _: None
    await asyncio.sleep(120)
    await app.deploy(shop % "crash")
    await app.rollback()
    assert cluster.images()["web"] == "web:1"


@with_app
async def test_value_that_fails_a_job_at_the_start_is_rolled_back(app: SettingsApp):
    await app.deploy(SHOP % (1, "web:1"))
    await stop(app.cluster)
    crash_with_typo(app, "migrate")
    await app.set(DB="typo")
    assert not (await start(app.cluster)).succeeded
    assert app.cluster.versions() == {1: "deployed", 2: "failed"}
    assert (await app.rollback()).succeeded
    assert app.env("web") == app.env("migrate") == {"DB": "one"}
    assert app.cluster.running("web")
    await app.deploy(SHOP % (1, "web:2"))
    assert app.env("migrate") == {"DB": "one"}


@with_app
async def test_cron_job_that_never_ran_with_a_failed_value_loses_it(app: SettingsApp):
    await app.deploy(REPORTS % ("web:1", "@yearly"))
    crash_with_typo(app, "web")
    assert not (await app.set(DB="typo")).succeeded
    verdict = await app.deploy(REPORTS % ("web:2", "@yearly"))
    assert (app.env("report"), verdict.status.behind) == ({"DB": "one"}, ())


@with_app
async def test_rollback_takes_a_failed_value_from_a_cron_job_before_its_run(app: SettingsApp):
    await app.deploy(REPORTS % ("web:1", "@yearly"))
    crash_with_typo(app, "web")
    await app.set(DB="typo")
    assert (await app.rollback()).succeeded
    assert app.env("report") == {"DB": "one"}


@with_app
async def test_cron_job_that_ran_with_a_failed_value_keeps_it(app: SettingsApp):
    await app.deploy(REPORTS % ("web:1", "*/5 * * * *"))
    crash_with_typo(app, "web")
    await app.set(DB="typo")
    await asyncio.sleep(400)
    await app.deploy(REPORTS % ("web:2", "*/5 * * * *"))
    assert app.env("report") == {"DB": "typo"}
