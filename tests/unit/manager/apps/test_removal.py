"""Apps without services, and the removal of an app."""

import asyncio

import pytest

from manager.apps.commands.kept_others import kept_others
from manager.apps.commands.version_recorder import VersionRecorder
from manager.orchestration.restarts.task_reaper import KEPT_STACKS
from manager.state.keyed_kinds import PLAN_INPUTS, records_of
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import Role
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.records import AppUser
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.versions import AppVersion
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.changes import Create, Delete
from shoal.model.errors import NotFound
from shoal.model.objects import KeyedObject
from shoal.model.rollouts import AppRollout
from shoal.model.stack_labels import APP_LABEL
from tests.builders import make_spec
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated

DB = {
    "image": "db",
    "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
    "secrets": [{"source": "key"}],
    "networks": {"default": {}, "common": {}},
}
SHOP = project(db=DB) | {
    "volumes": {"data": {}},
    "secrets": {"key": {"content": "hush"}},
    "networks": {"common": {}},
}


@simulated
async def test_history_is_kept_after_last_service_is_removed(shop: AppCluster) -> None:
    await shop.deploy(SHOP)
    await shop.manager.operations.services.remove("shop_db")
    await asyncio.sleep(60)
    assert shop.versions() == {1: "deployed"}
    assert (await shop.rollback()).succeeded
    assert shop.running("db")


@simulated
async def test_removal_keeps_volumes_and_objects_of_other_apps(shop: AppCluster) -> None:
    await shop.deploy(SHOP, origin=ProjectOrigin(directory="/shop"))
    guest = project(web={"image": "web", "networks": {"common": {}}})
    common = {"networks": {"common": {"name": "shop_common", "external": True}}}
    await shop.deploy(guest | common, app="blog")
    db, planned = shop.service("db"), await shop.remover.plan()
    assert planned.services == ("db",)
    assert planned.objects == ("network shop_default", "secret shop_key")
    assert planned.kept_objects == ("network shop_common",)
    assert planned.kept_volumes == ("shop_data",)
    assert await shop.remover.remove() == planned
    assert all(task.ended for task in shop.memory.tasks_of_service(db.id))
    await asyncio.sleep(20)
    assert {network.name for network in shop.memory.networks()} == {"ingress", "shop_common"}
    assert {version.app for version in shop.memory.all_keyed(AppVersion)} == {"blog"}
    assert not list(shop.memory.secrets())
    assert not shop.memory.all_keyed(AppOrigin)


@simulated
async def test_removal_stops_a_deploy_in_progress(shop: AppCluster) -> None:
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(shop.deploy(project(db="slow", web=after("web", "db"))))
        await asyncio.sleep(5)
        await shop.remover.remove()
    assert "app shop was removed" in (await deploy).summary
    assert not shop.images()
    with pytest.raises(NotFound, match="app shop not found"):
        await shop.remover.remove()


@simulated
async def test_history_of_removed_docker_stacks_is_limited(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"))
    operations = shop.manager.operations
    await operations.services.remove("shop_web")
    recorder = VersionRecorder(operations, shop.manager.clock)
    for number in range(KEPT_STACKS + 2):
        spec = make_spec(name=f"ci{number}_web", replicas=0, labels={APP_LABEL: f"ci{number}"})
        await operations.services.create(spec)
        await recorder.remove(spec.name)
        await asyncio.sleep(1)
    stacks = {f"ci{number}" for number in range(2, KEPT_STACKS + 2)}
    assert {version.app for version in shop.memory.all_keyed(AppVersion)} == {"shop", *stacks}


def stored_ids(shop):
    return {item.id for item in shop.memory.objects() if isinstance(item, KeyedObject)}


@simulated
async def test_app_without_services_and_versions_leaves_no_record(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"), app="shop2")
    others = stored_ids(shop)
    await shop.deploy(project(web="web"), origin=ProjectOrigin(directory="/shop"))
    await shop.manager.operations.services.remove("shop_web")
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(AppVersion, "shop")))
    await asyncio.sleep(60)
    assert stored_ids(shop) == others


@simulated
async def test_progress_of_a_rollout_is_no_input_of_a_plan(shop: AppCluster) -> None:
    document = project(db="slow", web=after("slow", "db"))
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.deploy(document))
        await asyncio.sleep(5)
        inputs = records_of(shop.memory, PLAN_INPUTS, "shop")
        rollout = shop.memory.keyed(AppRollout, "shop")
        await asyncio.sleep(45)
        assert shop.memory.keyed(AppRollout, "shop") != rollout
        assert records_of(shop.memory, PLAN_INPUTS, "shop") == inputs != []


@simulated
async def test_removal_names_the_images_tokens_and_backups_that_stay(shop: AppCluster) -> None:
    await shop.deploy({"services": {"db": {"image": "db"}, "web": {"image": "shop-web"}}})
    holders = [
        AppUser(
            id=AppUser.id_for(name),
            name=name,
            role=Role.DEPLOYER,
            apps=(app,),
            is_token=is_token,
        )
        for name, app, is_token in (
            ("ci", "shop", True),
            ("ann", "shop", False),
            ("bob", "blog", False),
        )
    ]
    backup = DefinitionBackup(
        id=DefinitionBackup.id_for("shop"), app="shop", saved_at=shop.manager.clock.now()
    )
    for record in (*holders, backup):
        await shop.manager.write(Create(record))
    images, logs, tokens, users, backups = (await shop.remover.remove()).kept_others
    assert images.startswith("image shop-web:latest on")
    assert logs.startswith("the logs")
    assert tokens.startswith("token ci,")
    assert users.startswith("the rights of user ann,")
    assert "`shoal app backups --app shop`" in backups
    assert len(shop.memory.all_keyed(AppUser)) == 3
    await shop.deploy(SHOP)
    with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role="deployer of shop")):
        assert "ann" not in " ".join(
            kept_others(shop.memory, shop.manager.operations.sealer, "shop")
        )
