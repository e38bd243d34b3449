"""Release, settings and scale change independently, so that a rollback always helps."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.api_views.history import history
from manager.apps.commands.start import Start
from manager.apps.commands.stop import Stop
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.history.failure_marks import note_failed_deploy
from manager.apps.services.spec_entries import with_container
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import with_app
from tests.unit.manager.apps.app_cluster import APP, after, project

SHOP = """
services:
  web:
    image: ${WEB:-%s}
    environment: {DB: "${DB:-one}"}
  worker:
    image: %s
    environment: {DB: "${DB:-one}", WEB: "${WEB:-none}"}
"""


def deploy(app, web, worker="worker", **options):
    return app.deploy(SHOP % (web, worker), **options)


def scale(app, **replicas):
    return app.cluster.scale(ScaleRequest(replicas=replicas))


def web(app):
    return app.cluster.images()["web"]


def behind(app):
    return app_status(app.cluster.memory, APP, app.operations.me).behind


async def docker_update(app, name, rollback="", seconds=60, **fields):
    service = app.cluster.service(name)
    spec = with_container(service.spec, **fields)
    request = ServiceUpdate(spec=spec, version=service.version, rollback=rollback)
    await VersionRecorder(app.operations, app.clock).update(service.id, request)
    await asyncio.sleep(seconds)


async def forget_ledger(app):
    """Leave the records as 0.3 does, for which every update by docker has succeeded."""
    memory = app.cluster.memory
    updates = [
        Update(replace(version, state=VersionState.DEPLOYED))
        for version in memory.all_keyed(AppVersion, APP)
        if version.source == ENGINE_API
    ]
    group = Group(
        (
            Delete(memory.keyed(AppLedger, APP)),
            *updates,
            *map(Delete, memory.all_keyed(SpecJournal)),
        )
    )
    await app.operations.writer.write(lambda: (group, None))


async def lifecycle(app, kind, **options):
    events = asyncio.Queue()
    await kind(app.operations, app.clock, APP, (), timedelta(), **options).run(events.put)
    return [events.get_nowait() for _ in range(events.qsize())][-1].verdict


@with_app
async def test_rollback_leaves_the_release_and_keeps_settings_and_scale(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2")
    for number in range(11):
        await app.set(DB=str(number))
    await app.set(DB="pending", no_deploy=True)
    await scale(app, web=3)

    assert (await app.rollback()).succeeded
    assert (web(app), app.env("web")["DB"], len(app.cluster.running("web"))) == (
        "web:1",
        "10",
        3,
    )
    assert "DB is still pending for web, worker" in app.notices
    await app.rollback()
    assert (web(app), behind(app)) == ("web:2", ())


@with_app
async def test_deploy_that_only_brings_a_pending_value_is_no_release(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2")
    await app.set(DB="two", no_deploy=True)
    await deploy(app, "web:2")

    await app.rollback()
    assert (web(app), app.env("web")["DB"]) == ("web:1", "two")


@with_app
async def test_failed_value_travels_only_on_request(app):
    await deploy(app, "web:1")
    assert "partly updated" in (await app.set(WEB="crash")).summary
    assert (await app.listed())["WEB"].failed

    for command in (lambda: app.set(DB="two"), lambda: deploy(app, "web:2"), app.rollback):
        assert (await command()).succeeded
        assert "variable WEB has failed" in app.notices
        assert behind(app) == ("web",)
    assert web(app) == "web:1"
    assert not (await app.set()).succeeded
    assert not (await app.set(WEB="crash")).succeeded
    assert (await app.unset("WEB")).succeeded
    assert not behind(app)


@with_app
async def test_rollback_after_a_failure_never_undoes_a_good_release(app):
    await deploy(app, "web:1")
    for fail in (
        lambda: deploy(app, "crash"),
        lambda: note_failed_deploy(app.operations, APP),
        lambda: docker_update(app, "web", image="crash:2"),
    ):
        await deploy(app, "web:2")
        await fail()
        assert not (await app.rollback()).changed
        assert "`shoal rollback shop 1`" in app.notices
        with pytest.raises(FailedPrecondition, match="`shoal rollback shop 1`"):
            await app.rollback()
    await deploy(app, "web:2")
    await app.rollback()
    assert web(app) == "web:1"


@with_app
async def test_half_failed_deploy_stays_partial_and_is_no_rollback_target(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2", "crash")
    await lifecycle(app, Start, restarts=True)
    await app.set(DB="two")

    assert list(app.cluster.versions().values()) == ["deployed", "failed", "partial"]
    assert behind(app) == ("worker",)
    await deploy(app, "web:3")
    await app.rollback()
    assert (web(app), behind(app)) == ("web:1", ())


@with_app
async def test_automatic_rollback_restores_the_last_spec_that_worked(app):
    await deploy(app, "web:1")
    await lifecycle(app, Start, restarts=True)
    tasks = app.cluster.running("web")
    async with asyncio.TaskGroup() as group:
        group.create_task(deploy(app, "hung"))
        await asyncio.sleep(5)
        scaling = group.create_task(scale(app, web=2))
        await asyncio.sleep(5)
        await docker_update(app, "web", seconds=5, image="hung:2")
        await deploy(app, "hung:3", timeout=10)

    assert scaling.result().succeeded
    assert web(app) == "web:1"
    assert tasks < app.cluster.running("web")


@with_app
async def test_stopped_app_is_rolled_back_when_it_starts_and_fails(app):
    await deploy(app, "web:1")
    await lifecycle(app, Stop)
    assert not (await deploy(app, "crash")).succeeded
    assert web(app) == "web:1"

    await lifecycle(app, Stop)
    await app.set(WEB="crash")
    await scale(app, web=2)
    (failure,) = (await lifecycle(app, Start, restarts=False)).failures
    assert "web was rolled back" in failure.outcome
    assert (web(app), len(app.cluster.running("web"))) == ("web:1", 2)
    assert (await app.listed())["WEB"].failed


@with_app
async def test_scale_and_docker_update_outlast_a_deploy_that_waits(app):
    def release(number):
        waiting = after(f"web:{number}", "db") | {"deploy": {"replicas": 1}}
        return project(db=f"slow:{number}", web=waiting, api=waiting)

    await app.cluster.deploy(release(1))
    async with asyncio.TaskGroup() as group:
        deploying = group.create_task(app.cluster.deploy(release(2)))
        await asyncio.sleep(1)
        assert (await scale(app, web=3)).succeeded
        await docker_update(app, "api", user="nobody")

    assert [failure.service for failure in (await deploying).failures] == ["api"]
    assert (web(app), len(app.cluster.running("web"))) == ("web:2", 3)
    assert app.container("api").user == "nobody"


@with_app
async def test_value_that_docker_has_rolled_back_is_pending(app):
    await app.set(DB="old")
    await deploy(app, "web:1")
    await docker_update(app, "web", env=("DB=old", "DEBUG=1"))
    await app.set(DB="new")
    await docker_update(app, "web", rollback="previous")

    assert (await app.listed())["DB"].pending == behind(app) == ("web",)
    await app.set()
    assert (app.env("web"), behind(app)) == ({"DB": "new", "DEBUG": "1"}, ())


@with_app
async def test_deploy_gets_the_verdict_of_the_settings_that_take_it_over(app):
    await deploy(app, "web:1")
    async with asyncio.TaskGroup() as group:
        deploying = group.create_task(deploy(app, "slow"))
        await asyncio.sleep(5)
        await app.set("worker", LEVEL="debug")

    assert (await deploying).succeeded
    await app.rollback()
    assert web(app) == "web:1"


@with_app
async def test_history_without_a_ledger_is_adopted(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2")
    await app.set(DB="two")
    await deploy(app, "web:3", "crash")
    await app.set(DB="three")
    await deploy(app, "web:4")
    memory, before = app.cluster.memory, history(app.cluster.memory, APP)
    await forget_ledger(app)

    assert history(memory, APP) == before
    assert not (await deploy(app, "web:4")).changed
    await app.rollback()
    assert (web(app), app.env("web")["DB"]) == ("web:2", "three")


@with_app
async def test_later_crash_of_the_restored_spec_does_not_hide_a_failed_release(app):
    await deploy(app, "web:1")
    await lifecycle(app, Stop)
    await app.set(WEB="crash")
    await lifecycle(app, Start, restarts=False)
    (restored,) = map(app.cluster.memory.task, app.cluster.running("web"))
    await app.cluster.report(restored, TaskStatus(state=TaskState.FAILED, err="killed"))
    await asyncio.sleep(60)

    assert (app.cluster.versions()[2], web(app)) == ("failed", "web:1")


@with_app
async def test_repeating_a_rollback_that_failed_does_not_succeed(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2")
    crash = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
    app.cluster.start_fault = lambda _: crash
    assert not (await app.rollback()).succeeded

    with pytest.raises(
        FailedPrecondition, match=r"rollback to version 1 failed.*shop 1` tries"
    ):
        await app.rollback()
    await deploy(app, "web:3")
    assert (await app.rollback()).succeeded


@with_app
async def test_failure_does_not_condemn_a_value_that_only_another_service_uses(app):
    files = """
    services:
      web:
        image: ${WEB:-web}
        healthcheck: {test: "true"}
      worker:
        image: worker
        environment: {DB: "${DB:-one}"}
        depends_on: {web: {condition: service_healthy}}
    """
    await app.deploy(files)
    await app.set(WEB="modern", DB="two")
    await app.set(WEB="web:2")
    assert (web(app), app.env("worker")["DB"]) == ("web:2", "two")
