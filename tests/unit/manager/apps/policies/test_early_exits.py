"""A new service may exit while its dependencies start; an update may not."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.verdict import verdict as verdicts
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.app_policies.early_exits import lacked_dependency
from manager.store.draft import Draft
from shoal.model.api.volume_backups import RestoreState
from shoal.model.apps.spec_journal import Outcome
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.changes import Create, Update
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import EXIT, after, project, simulated
from tests.unit.manager.apps.policies.test_first_starts import (
    become_ready,
    checked,
    timed,
    with_data,
)
from tests.unit.manager.apps.test_stop_and_start import scale, start

EXITED = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")


def exit_until(shop, name, is_up):
    of_others = shop.start_fault
    shop.start_fault = lambda task: (
        EXITED if task.service_spec.name == f"shop_{name}" and not is_up() else of_others(task)
    )


@pytest.mark.parametrize("dependency", ["db", "pool"])
def test_migration_retries_until_its_database_is_up(dependency):
    @simulated
    async def run(shop):
        began = shop.manager.clock.now()
        exit_until(shop, "migrate", lambda: (shop.manager.clock.now() - began).seconds > 100)
        document = project(
            db="db",
            pool=after("pool", "db", "started"),
            migrate={**after("once", dependency, "started"), "restart": "on-failure"},
            web=after("web", "migrate", "completed_successfully"),
        )
        command = shop.start(shop.deploy(document))
        await asyncio.sleep(90)
        assert entries_of(shop.memory, shop.service("migrate"))[-1].outcome is Outcome.TRYING
        assert (await command).succeeded
        assert shop.running("web")

    run()


@pytest.mark.parametrize(("db", "times"), [("db", 6), ("crash", 3)])
def test_service_that_never_works_fails_after_two_minutes(db, times):
    @simulated
    async def run(shop):
        document = project(db=db, web=after("crash", "db", "started"))
        verdict, seconds = await timed(shop, shop.deploy(document))
        assert verdict.failures[-1].message == f"{EXIT} ({times} times)"
        assert seconds < 160

    run()


@simulated
async def test_update_fails_at_once_although_its_dependency_is_new(shop):
    await shop.deploy(project(web="web"))
    document = project(db="db", web=after("crash", "db", "started"))
    verdict, seconds = await timed(shop, shop.deploy(document))
    assert verdict.failures[0].rolled_back
    assert seconds < 30


@simulated
async def test_dependency_that_has_run_for_long_excuses_no_exit(shop):
    await shop.deploy(project(db="db"))
    await asyncio.sleep(120)
    document = project(db="db", web=after("crash", "db", "started"))
    verdict, seconds = await timed(shop, shop.deploy(document))
    assert verdict.failures[0].message == f"{EXIT} (3 times)"
    assert seconds < 30


@pytest.mark.slow
@checked
async def test_new_service_may_exit_for_as_long_as_its_database_imports(shop):
    exit_until(shop, "web", lambda: shop.running("db"))
    verdict = await shop.deploy(with_data("migrating", web=after("web", "db", "started")))
    assert [failure.service for failure in verdict.failures] == ["db"]
    await become_ready(shop, "db")
    assert shop.versions() == {1: "deployed"}


@pytest.mark.parametrize("command", [lambda s: start(s, "web"), lambda s: scale(s, web=2)])
def test_command_for_a_service_that_awaits_an_import_ends(command, monkeypatch):
    monkeypatch.setattr(verdicts, "PATIENCE", timedelta(seconds=45))

    @checked
    async def run(shop):
        await shop.deploy(with_data("migrating", web=after("crash", "db", "started")))
        async with asyncio.timeout(100):
            verdict = await command(shop)
        assert [failure.service for failure in verdict.failures] == ["db"]

    run()


@checked
async def test_import_that_has_missed_its_deadline_holds_up_no_deploy(shop):
    db = {"image": "migrating", "deploy": {"labels": {"shoal.update.deadline": "30s"}}}
    async with asyncio.timeout(500):
        verdict = await shop.deploy(with_data(db, web=after("crash", "db", "started")))
    assert [failure.service for failure in verdict.failures] == ["db", "web"]


@pytest.mark.parametrize(
    ("volume", "state", "has_stopped", "is_excused"),
    [
        ("shop_data", RestoreState.RUNNING, True, True),
        ("shop_data", RestoreState.RUNNING, False, False),
        ("shop_data", RestoreState.WAITING, True, False),
        ("shop_other", RestoreState.RUNNING, True, False),
    ],
)
def test_restore_excuses_exits_only_if_it_has_stopped_the_dependency(
    volume, state, has_stopped, is_excused
):
    @simulated
    async def run(shop):
        await shop.deploy(with_data(web=after("web", "db", "started")))
        (db,), (web,) = (
            shop.memory.tasks_of_service(shop.service(name).id) for name in ("db", "web")
        )
        restored = RestoredVolume(
            **dict.fromkeys(("repository", "snapshot", "method", "copy", "hostname"), ""),
            taken_at=db.created_at,
            name=volume,
            volume=volume,
            node_id=db.node_id,
        )
        restore = AppRestore(
            id=AppRestore.id_for("shop"),
            app="shop",
            from_app="shop",
            run="run",
            state=state,
            volumes=(restored,),
            has_stopped=has_stopped,
        )
        view, exited = Draft(shop.memory), replace(web, status=EXITED)
        view.apply([Create(restore), Update(replace(db, status=EXITED)), Update(exited)])
        assert lacked_dependency(view, exited) is is_excused

    run()
