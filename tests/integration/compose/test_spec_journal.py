"""The history follows from what was stored at the time, not from the tasks that are left."""

import asyncio

from manager.apps.api_views.app import app_status
from manager.apps.history.history_store import read_history
from manager.cluster_objects.store_quota import growth_of
from manager.orchestration.updates.journal_entries import KEPT_ENTRIES, entries_of
from manager.store.draft import Draft
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.changes import Create, Delete, Group
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import behind, deploy, docker_update, scale, web
from tests.unit.manager.apps.app_cluster import APP, project

EVERY_MINUTE = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "* * * * *"}}


def journal(app, name):
    entries = entries_of(app.cluster.memory, app.cluster.service(name))
    return [f"{entry.by} {entry.app_version} {entry.outcome}" for entry in entries]


@with_app
async def test_each_write_has_its_author_and_outcome(app):
    await deploy(app, "web:1")
    await docker_update(app, "web", image="web:2", seconds=0)
    await docker_update(app, "web", image="web:3")
    await scale(app, web=2)
    await docker_update(app, "web", image="crash")

    assert journal(app, "web") == [
        "rollout 1 worked",
        "client 2 replaced",
        "client 3 worked",
        "client 4 failed",
        "undo 4 worked",
    ]
    assert app.cluster.versions() == {
        1: "deployed",
        2: "superseded",
        3: "deployed",
        4: "failed",
    }
    assert web(app) == "web:3"


@with_app
async def test_history_is_the_same_without_the_tasks(app):
    await deploy(app, "web:1")
    await docker_update(app, "worker", image="worker:2")
    await docker_update(app, "web", image="crash")
    view = app.cluster.memory
    without = Draft(view)
    without.apply([Delete(task) for task in view.tasks()])

    assert read_history(without, APP) == read_history(view, APP)


@with_app
async def test_journal_is_short_and_keeps_what_worked(app):
    await deploy(app, "web:1")
    for number in range(2 * KEPT_ENTRIES):
        await docker_update(app, "web", image=f"stuck:{number}", seconds=0)
    assert len(journal(app, "web")) == KEPT_ENTRIES + 1
    await docker_update(app, "web", image="crash")

    assert web(app) == "web:1"
    view = app.cluster.memory
    records = tuple(map(Create, view.all_keyed(SpecJournal)))
    assert growth_of(view, Group(records)) is None, "a full store has room for them"


@with_app
async def test_journal_goes_with_its_service(app):
    await deploy(app, "web:1")
    await app.operations.services.remove("shop_web")
    await asyncio.sleep(1)

    assert len(app.cluster.memory.all_keyed(SpecJournal)) == 1


@with_app
async def test_hotfix_of_a_partly_updated_app_can_be_returned_to(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2", "crash")
    await docker_update(app, "web", image="web:hotfix")
    await deploy(app, "web:3", "worker:3")
    await app.rollback()

    assert app.cluster.images() == {"web": "web:hotfix", "worker": "worker"}
    assert behind(app) == ("worker",)


@with_app
async def test_cron_job_whose_runs_crash_does_not_fail_its_version(app):
    shop = app.cluster

    async def deploy_both(web, report):
        await shop.deploy(project(web=web, report={"image": report, "deploy": EVERY_MINUTE}))

    await deploy_both("web:1", "once")
    await asyncio.sleep(90)
    await deploy_both("web:2", "crash")
    await asyncio.sleep(150)

    report, _ = app_status(shop.memory, APP, app.operations.me).services
    assert (report.state, shop.versions()) == ("failing", {1: "deployed", 2: "deployed"})
    await deploy_both("crash", "crash")
    await shop.rollback()
    assert web(app) == "web:2", "the job that was left alone does not cost the release"
