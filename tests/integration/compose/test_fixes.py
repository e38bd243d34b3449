"""The dashboard's buttons change an app's services as the app's own commands do."""

import asyncio

import pytest

from manager.apps.api_views.history import history
from manager.apps.commands.fixes import Fixes
from manager.apps.commands.single_changes import SingleChanges
from manager.apps.history.versions import stored_versions
from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.services import ServiceChange
from shoal.model.apps.versions import EDIT
from shoal.model.defaults import replicas_of
from shoal.model.errors import Conflict, Unavailable
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_app_rules import docker_update
from tests.unit.manager.apps.app_cluster import APP
from tests.unit.manager.apps.canary_cluster import with_canaries
from tests.unit.manager.apps.rollout.test_canaries import held

SHOP = """
services:
  db: {image: "%s"}
  web:
    image: %s
    environment: {MODE: "${MODE:-a}"}
    depends_on: {db: {condition: service_healthy}}
"""


def fixes(app, name="web", **options):
    services = [app.cluster.service(name)]
    return Fixes(app.operations, app.clock, app.deployer, services, **options)


async def deploying(app, db, web):
    """Begin a deploy, and return a function that waits for its verdict."""
    project = await app.load({"compose.yaml": SHOP % (db, web)})
    request = DeployRequest(document=project.document, written=project.written)
    follower = await app.deployer.begin(await app.deployer.project(APP, request), 0)
    await asyncio.sleep(5)

    async def verdict():
        events = asyncio.LifoQueue()
        await follower.run(events.put)
        return events.get_nowait().verdict

    return verdict


@with_app
async def test_fix_is_an_edit_that_passes_a_broken_dependency_and_keeps_it(app):
    await app.deploy(SHOP % ("db", "web:1"))
    await app.set(MODE="pending", no_deploy=True)
    await fixes(app, "db").change(ServiceChange(image="crash"))
    await fixes(app).change(ServiceChange(image="web:2"))
    assert app.cluster.images() == {"db": "crash", "web": "web:2"}
    assert app.env("web") == {"MODE": "a"}
    first, *_, last = stored_versions(app.cluster.memory, APP)
    assert (last.source, last.depends_on) == (EDIT, first.depends_on)
    await asyncio.sleep(120)
    assert app.cluster.images() == {"db": "db", "web": "web:2"}


@with_app
async def test_scale_restart_and_dismiss_leave_a_running_deploy_alone(app):
    await app.deploy(SHOP % ("db", "web:1"))
    deploy = await deploying(app, "slow", "web:2")
    await fixes(app).change(ServiceChange(replicas=3))
    await fixes(app).restart()
    await fixes(app).resume()
    with pytest.raises(Conflict, match=r"ends the deploy of version 2 of shop, so web will"):
        await fixes(app).change(ServiceChange(limit_memory="1G"))
    assert (await deploy()).succeeded
    assert replicas_of(app.cluster.service("web").spec) == 3
    assert app.cluster.versions() == {1: "deployed", 2: "deployed"}


@with_app
async def test_forced_fix_ends_the_deploy_and_leaves_the_app_partly_updated(app):
    await app.deploy(SHOP % ("db", "web:1"))
    deploy = await deploying(app, "slow", "web:2")
    await fixes(app, "db", force=True).change(ServiceChange(image="db:2"))
    assert not (await deploy()).succeeded
    await asyncio.sleep(60)
    assert history(app.cluster.memory, APP)[-1].behind == ("web",)


@with_app
async def test_login_replaces_the_tasks_and_keeps_the_release(app):
    await app.deploy(SHOP % ("db", "web:1"))
    tasks = app.cluster.running("web")
    await fixes(app).change(ServiceChange(username="me", password="hush"))
    assert registry_auth_of(app.operations.sealer, app.cluster.service("web"))
    await asyncio.sleep(60)
    assert app.cluster.running("web") - tasks
    assert history(app.cluster.memory, APP)[-1].release == 1


@with_app
async def test_service_rollback_happens_once_and_keeps_settings(app):
    await app.deploy(SHOP % ("db", "web:1"))
    await app.set(MODE="b", no_deploy=True)
    await app.deploy(SHOP % ("db", "web:2"))
    await fixes(app).roll_back()
    with pytest.raises(Conflict, match="rolled back already"):
        await fixes(app).roll_back()
    await asyncio.sleep(60)
    assert (app.cluster.images()["web"], app.env("web")) == ("web:1", {"MODE": "b"})
    await app.set(MODE="c")
    with pytest.raises(Conflict, match="nothing to roll back"):
        await fixes(app).roll_back()


@with_app
async def test_rollback_of_a_running_update_fails_its_deploy(app):
    await app.deploy(SHOP % ("db", "web:1"))
    deploy = await deploying(app, "db", "slow")
    await fixes(app).roll_back()
    assert not (await deploy()).succeeded
    assert app.cluster.images()["web"] == "web:1"


@with_app
async def test_resumed_release_counts_as_deployed(app):
    await app.deploy(SHOP % ("db", "web:1"))
    deploy, direct = (
        await deploying(app, "db", "slow"),
        SingleChanges(app.operations, app.clock),
    )
    await direct.write(app.cluster.service("web"), direct.pause, "paused")
    assert not (await deploy()).succeeded
    await fixes(app).resume()
    await asyncio.sleep(90)
    assert app.cluster.versions() == {1: "deployed", 2: "deployed"}
    with pytest.raises(Conflict, match="belongs to app shop"):
        await direct.write(app.cluster.service("web"), direct.restart, "restarted")


@with_app
async def test_replaced_secret_is_the_stored_one(app):
    await app.deploy(SHOP % ("db", "web:1"))
    await app.set_secret("web", key=b"wrong")
    await fixes(app).set_secret(fixes(app).stored_secret("shop_key"), "right")
    assert app.secrets("web") == {"key": b"right"}
    await app.deploy(SHOP % ("db", "web:2"))
    assert app.secrets("web") == {"key": b"right"}
    await app.set_secret(key=b"later")
    assert app.secrets("web") == {"key": b"later"}


@with_app
async def test_fix_that_is_not_written_in_time_says_what_it_waits_for(app):
    await app.deploy(SHOP % ("db", "web:1"))
    await app.set_secret("web", "db", key=b"wrong")
    app.cluster.start_fault = lambda _: TaskStatus(state=TaskState.PREPARING)
    both = [app.cluster.service(name) for name in ("db", "web")]
    with pytest.raises(Unavailable, match=r"shop_web is not changed yet: it waits for db to"):
        await Fixes(app.operations, app.clock, app.deployer, both).set_secret("key", "right")
    assert app.secrets("web") == {"key": b"wrong"}


@with_app
async def test_fix_fails_if_a_client_changes_the_service_before_it(app):
    await app.deploy(SHOP % ("db", "web:1"))
    await app.set_secret("web", "db", key=b"wrong")
    async with asyncio.TaskGroup() as group:
        group.create_task(update_web_soon(app))
        with pytest.raises(Conflict, match="shop_web was not changed: it was changed during"):
            await fixes(app).set_secret("key", "right")
    assert app.secrets("web") == {"key": b"wrong"}


async def update_web_soon(app):
    await asyncio.sleep(0.5)
    await docker_update(app, "web", seconds=0, image="web:other")


@with_canaries
async def test_fix_ends_a_held_canary_only_if_forced_and_gets_none_itself(cluster):
    assert (await held(cluster)).is_held
    app, more = SettingsApp(cluster.shop), ServiceChange(limit_memory="1G")
    await fixes(app).change(ServiceChange(replicas=4))
    for request in (fixes(app).restart(), fixes(app).change(more)):
        with pytest.raises(Conflict, match="ends the canary of version 2"):
            await request
    await asyncio.sleep(30)
    assert cluster.shop.versions()[2] == "held"
    await fixes(app, force=True).change(more)
    await asyncio.sleep(120)
    assert (cluster.names(), cluster.shop.images()["web"]) == ({"web"}, "old")
    assert cluster.shop.versions() == {1: "deployed", 2: "superseded", 3: "deployed"}
    assert {canary.app_version for canary in cluster.writes} == {2}
