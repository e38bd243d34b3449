"""`shoal update`: which images move, in which order, and what stays."""

import asyncio
import json
import tempfile
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.apps.commands.image_update import finish_unchanged, update_intent
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.desired_state.followed_tags import Fixed, followed_tags
from manager.apps.services.spec_entries import with_container
from manager.cluster_objects.services import ServiceUpdate
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.deploys import UpdateRequest
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument, PermissionDenied
from shoal.model.formats.registry_auth import RegistryAuth
from tests.unit.manager.apps.app_cluster import (
    APP,
    AppCluster,
    after,
    content_of,
    project,
    simulated,
)
from tests.unit.manager.apps.rollout.test_rollout_rights import DEPLOYER, account, caller

DIGEST = "sha256:" + "a" * 64
MIGRATED = after("app", "migrate", "completed_successfully")


async def deploy_files(shop: AppCluster, document: dict, **options):
    with tempfile.TemporaryDirectory() as folder:
        await asyncio.to_thread(Path(folder, "compose.yaml").write_text, json.dumps(document))
        loaded = load_project(ProjectOptions(directory=Path(folder), environment={}, name=APP))
    verdict = await shop.deploy(loaded.document, written=loaded.written, **options)
    assert verdict.succeeded
    return verdict


async def intent_of(shop: AppCluster, *services: str):
    return await update_intent(
        shop.manager.operations, shop.answer, APP, UpdateRequest(services=services)
    )


async def update(shop: AppCluster, *services: str):
    if (intent := await intent_of(shop, *services)).app.services:
        return await shop.roll_out(intent, 0)
    return await finish_unchanged(shop.manager.operations, intent)


def contents(shop: AppCluster, *keys: str) -> list[str]:
    return [content_of(image_of(shop.service(key).spec)) for key in keys]


def first_task_time(shop: AppCluster, key: str):
    return min(shop.memory.task(task).created_at for task in shop.running(key))


@simulated
async def test_update_moves_only_moved_tags_and_a_deploy_agrees(shop: AppCluster) -> None:
    document = project(web="web", db="db", pc={"image": "web", "platform": "linux/amd64"})
    shop.platforms = [{"architecture": "amd64", "os": "linux"}]
    await deploy_files(shop, document)
    shop.registry_headers.clear()
    assert (await update(shop)).summary == "No changes: shop is up to date"
    assert (list(shop.versions()), len(shop.registry_headers)) == ([1], 2)
    shop.moved, database = {"web": "new"}, shop.running("db")
    shop.platforms.append({"architecture": "arm64", "os": "linux"})
    assert (await update(shop)).succeeded
    assert (contents(shop, "web", "pc"), shop.running("db")) == (["new", "new"], database)
    plan = await shop.plan(document)
    assert [change.action for change in plan.values() if "db" not in change.name] == [
        "keep"
    ] * 3
    shop.moved = {"web": "newer"}
    assert await shop.risks(document) == []
    await shop.rollback()
    assert contents(shop, "web") == ["web"]


@simulated
async def test_built_images_digests_and_hotfixes_follow_no_tag(shop: AppCluster) -> None:
    document = project(
        built={"image": "own", "build": "."},
        user="own",
        exact=f"web:1@{DIGEST}",
        never={"image": "web", "pull_policy": "never"},
        missing={"image": "web", "pull_policy": "missing"},
        fixed="web",
    )
    await deploy_files(shop, document, images={"built": "own"})
    service = shop.service("fixed")
    spec = with_container(service.spec, image=f"web:latest@{DIGEST}")
    spec = replace(spec, task_template=replace(spec.task_template, runtime="container"))
    recorder = VersionRecorder(shop.manager.operations, shop.manager.clock)
    await recorder.update(service.id, ServiceUpdate(spec=spec, version=service.version))
    tags = followed_tags(shop.memory, shop.manager.sealer, APP)
    assert [tags[f"shop_{key}"].fixed for key in document["services"]] == [
        *(Fixed.BUILT, Fixed.BUILT, Fixed.DIGEST, Fixed.NEVER_PULLED, None, Fixed.HOTFIX)
    ]
    shop.release = 2
    assert list((await intent_of(shop)).app.services) == ["shop_missing"]
    with pytest.raises(FailedPrecondition, match="exact keeps its image: it was given with"):
        await update(shop, "exact")


@simulated
async def test_built_image_is_known_by_its_name_without_files(shop: AppCluster) -> None:
    await shop.deploy(project(web={"build": {"context": "."}}), images={"web": "shop-web"})
    shop.release = 2
    assert "no running service of shop follows a tag" in (await update(shop)).summary


@simulated
async def test_lookup_uses_stored_login_and_its_failure_is_an_error(shop: AppCluster) -> None:
    login = RegistryAuth(username="ann", password="secret")
    await shop.deploy(project(web="registry.test/web"), credentials={"registry.test": login})
    for shop.release in (2, 3):
        assert (await update(shop)).changed
    assert all(shop.registry_headers)
    shop.release = None
    with pytest.raises(InvalidArgument, match=r"cannot look up registry.test/web.*refused"):
        await update(shop)


@simulated
async def test_order_holds_across_an_unchanged_service(shop: AppCluster) -> None:
    await shop.deploy(project(db="db", api=after("api", "db"), web=after("web", "api")))
    shop.moved, api = {"db": "slow", "web": "new"}, shop.running("api")
    assert (await update(shop)).succeeded
    assert (first_task_time(shop, "web") - first_task_time(shop, "db")).total_seconds() >= 30
    assert shop.running("api") == api


@simulated
async def test_dependents_with_restart_and_sidecars_get_new_tasks(shop: AppCluster) -> None:
    document = project(
        db="db",
        api=after("api", "db", restart=True),
        web=after("web", "api", restart=True),
        side={"image": "side", "network_mode": "service:db"},
        calm=after("calm", "db", restart="false"),
    )
    await deploy_files(shop, document)
    shop.moved, before = {"db": "new"}, {key: shop.running(key) for key in shop.images()}
    assert (await update(shop)).succeeded
    assert all(map(shop.running, before))
    assert [key for key in before if shop.running(key) == before[key]] == ["calm"]


@simulated
async def test_service_waits_for_its_migration_at_each_try(shop: AppCluster) -> None:
    shop.completes_jobs = True
    await shop.deploy(project(migrate="app", web=MIGRATED, worker="app"))
    shop.moved, shop.completes_jobs = {"app": "crash"}, False
    for _ in range(2):
        verdict = await update(shop, "web")
        assert "migrate failed; not deployed because of that: web" in verdict.summary
    shop.moved, shop.completes_jobs = {"app": "new"}, True
    assert (await update(shop, "web")).succeeded
    assert contents(shop, "migrate", "web", "worker") == ["new", "new", "app"]
    assert "service worker also uses app:latest" in shop.notices


@simulated
async def test_paused_update_is_never_called_up_to_date(shop: AppCluster) -> None:
    await shop.deploy(
        project(web={"image": "web", "deploy": {"update_config": {"parallelism": 1}}})
    )
    shop.moved = {"web": "crash"}
    for _ in range(2):
        assert not (await update(shop)).succeeded


@simulated
async def test_update_yields_to_a_deploy_that_began_during_its_lookup(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", db="db"))
    shop.moved = {"web": "new"}
    intent = await intent_of(shop)
    deploy = shop.start(shop.deploy(project(web="web", db="slow"), services=("db",)))
    await asyncio.sleep(1)
    with pytest.raises(Conflict, match=r"is being deployed[^`]*`shoal status shop`[^`]*$"):
        await shop.roll_out(intent, 0)
    assert (await deploy).succeeded


@simulated
async def test_deployer_updates_no_privileged_service(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", vpn={"image": "vpn", "cap_add": ["SYS_ADMIN"]}))
    await shop.manager.create(account(*DEPLOYER))
    shop.release = 2
    with acting_as(caller(*DEPLOYER)):
        with pytest.raises(PermissionDenied, match="vpn"):
            await update(shop)
        assert (await update(shop, "web")).changed


@simulated
async def test_withdrawn_tag_names_the_command_for_other_services(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", db="db", cache="cache"))
    shop.moved, shop.withdrawn = {"web": "new"}, {"cache"}
    with pytest.raises(InvalidArgument, match=r"(?s)cache:latest.*`shoal update shop/web`"):
        await update(shop)
    assert (await update(shop, "web")).changed
