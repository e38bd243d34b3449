"""`shoal rollback --with-data` starts neither release on the data of the other."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from manager.apps.rollout.service_stops import stopping
from manager.backup.volumes.coming_specs import coming_view
from manager.cluster_objects.services import ServiceUpdate
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import DataRollbackRequest
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.backup_or_restore import BackupRule, DataWork, Stage
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Create, Delete, Update
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict, FailedPrecondition, NotFound, PermissionDenied
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.volumes.locations import AnonymousVolumes
from tests.integration.compose.settings_app import SettingsApp
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, turn_on_ingress
from tests.unit.manager.apps.canary_cluster import web as routed
from tests.unit.manager.apps.rollout.test_rollout_rights import (
    DEPLOYER,
    account,
    caller,
    change_account,
)
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders
from tests.unit.manager.apps.test_scheduled_updates import WEB, run_schedule
from tests.unit.manager.apps.test_updates import contents
from tests.unit.manager.backup.backed_up_apps import HOUR
from tests.unit.manager.backup.migrating_app import release, with_shop

OLD, NEW = ("web:1", "rows"), ("web:2", "migrated")


async def assert_locked(shop, reason: str) -> None:
    web = shop.cluster.service("web")
    change = ServiceUpdate(spec=web.spec, version=web.version)
    for command in (
        lambda: shop.cluster.deploy(release("web:2")),
        lambda: shop.cluster.rollback(1),
        lambda: shop.apps.manager.operations.services.update(web.id, change),
    ):
        with pytest.raises(Conflict, match=reason):
            await command()


async def break_swap(shop):
    """Let the holds lapse after the first of two volumes is replaced."""
    rollback = await shop.rolling_back(lambda work: work.has_begun_swapping)
    await asyncio.sleep(0.5)
    await shop.apps.manager.write(*map(Delete, shop.memory.all_keyed(VolumeHold)))
    return await rollback


@with_shop
async def test_rollback_restores_release_and_data_and_can_be_undone(shop):
    await shop.update(worker={"image": "draining:2"})
    rollback = await shop.rolling_back(lambda work: work.has_begun_swapping)
    assert all(task.ended for task in shop.memory.tasks())
    verdict = await rollback
    assert verdict.succeeded
    assert (shop.state, shop.starts, shop.stopped) == (OLD, {("1", "rows")}, set())
    assert "worker" not in shop.cluster.images()

    undo = shop.backups[-1].id
    assert verdict.summary.endswith(f"shoal rollback shop 2 --with-data --backup {undo}")
    assert (await shop.roll_back(version=2, backup=undo)).succeeded
    assert (shop.state, shop.starts) == (NEW, {("2", "migrated")})


@with_shop
async def test_rollback_does_not_warn_about_anonymous_volume_that_it_restores(shop):
    service = shop.cluster.service("web")
    (task,) = shop.memory.tasks_of_service(service.id)
    node = shop.memory.node(task.node_id)
    identity, names = AnonymousVolumes.id_for(service.id), {"/uploads": "a1db"}
    record = AnonymousVolumes(id=identity, node_id=node.id, hostname=node.name, names=names)
    await shop.apps.manager.write(Create(record))
    await shop.apps.disks.put(node.id, "a1db", "photos")
    await shop.update()
    assert "Volume shop_web.uploads" in await shop.effects()
    intent, _ = await shop.handlers.intent("shop", DataRollbackRequest())
    assert (await shop.cluster.roll_out(replace(intent, confirmed=()), 0)).succeeded


@with_shop
async def test_undo_empties_volume_that_newer_release_had_emptied(shop):
    await shop.update()
    shop.apps.write(shop_files="")
    assert (await shop.roll_back()).succeeded
    assert shop.apps.content("shop_files") == "photos"
    assert (await shop.roll_back(version=2)).succeeded
    assert (shop.state, shop.apps.content("shop_files")) == (NEW, "")


@with_shop
async def test_retried_update_that_was_rolled_back_keeps_first_backup(shop):
    for _ in range(2):
        verdict = await shop.update("crash:2")
        assert "`shoal rollback shop 1 --with-data" in verdict.summary
    assert shop.state == ("web:1", "migrated")
    assert f"--backup {shop.backups[0].id}`" in verdict.summary
    retry = shop.backups[1].id
    assert f"--backup {retry} chooses it" in await shop.effects()
    assert "Version 2 had failed before this backup" in await shop.effects(backup=retry)
    assert (await shop.roll_back()).succeeded
    assert (shop.state, shop.stopped) == (OLD, set())


@with_shop
async def test_earlier_release_that_fails_is_not_rolled_back_to_newer_one(shop):
    await shop.update()
    shop.broken = "1"
    assert "web failed; its data was replaced. To return" in (await shop.roll_back()).summary
    assert not (await shop.update("other:1", BackupRule.NONE)).succeeded
    await asyncio.sleep(60)
    assert shop.starts == {("1", "rows")}


@with_shop
async def test_unreadable_backup_stops_no_task(shop):
    await shop.update()
    shop.apps.disks.failing.add("shop_files")
    assert (await shop.roll_back()).summary == "shop was not changed: input/output error"
    assert (shop.state, shop.starts, shop.stopped) == (NEW, set(), set())


@with_shop
async def test_failure_before_swap_starts_present_release_again(shop):
    await shop.update()
    rollback = await shop.rolling_back(lambda work: work.stopped)
    shop.apps.disks.failing.add("shop_files")
    assert "present data could not be backed up" in (await rollback).summary
    await asyncio.sleep(10)
    assert (shop.state, shop.starts, shop.stopped) == (NEW, {("2", "migrated")}, set())


@with_shop
async def test_other_commands_are_refused_until_rollback_is_cancelled(shop):
    await shop.update()
    rollback = await shop.rolling_back(lambda work: len(work.stopped) == 3)
    await assert_locked(shop, "is replacing the data")
    await shop.apps.call(shop.apps.handlers.cancel)
    assert "cancelled" in (await rollback).summary
    assert (shop.state, shop.stopped) == (NEW, set())
    assert (await shop.update("web:3")).succeeded


@with_shop
async def test_app_stays_stopped_after_partial_swap_until_retry(shop):
    await shop.update()
    assert "finish with `shoal rollback shop 1 --with-data" in (await break_swap(shop)).summary
    await asyncio.sleep(HOUR)
    assert "--with-data" in shop.apps.problems()["data/shop"].actions[0].command
    await assert_locked(shop, "may be partly replaced")
    assert (shop.state, shop.starts) == (("web:2", "rows"), set())
    assert (await shop.roll_back(version=1)).succeeded
    assert (shop.state, shop.stopped) == (OLD, set())
    assert (await shop.roll_back(version=2)).succeeded
    assert shop.starts == {("2", "migrated")}


@with_shop
async def test_cancel_unlocks_app_after_partial_swap_but_starts_nothing(shop):
    await shop.update()
    await break_swap(shop)
    await shop.apps.call(shop.apps.handlers.cancel)
    assert len(shop.stopped) == 3
    assert (await shop.cluster.rollback(1)).succeeded


@with_shop
async def test_new_leader_continues_swap_after_its_holds_have_expired(shop):
    await shop.update()
    rollback = await shop.rolling_back(lambda work: work.has_begun_swapping)
    await asyncio.sleep(1.5)
    await shop.apps.change_leader(600)
    assert (await rollback).succeeded
    assert (shop.state, shop.starts) == (OLD, {("1", "rows")})
    assert (await shop.roll_back()).succeeded
    assert shop.starts == {("2", "migrated")}


@with_shop
async def test_plan_names_lost_writes_host_paths_and_excluded_volumes(shop):
    files = release("")["services"]["files"]
    files["deploy"] = {"labels": {"shoal.backup.exclude": "files"}}
    bind = {"type": "bind", "source": "/srv/media", "target": "/media"}
    files["volumes"].append({**bind, "bind": {"create_host_path": True}})
    assert (await shop.update("web:1", files=files)).succeeded
    assert (
        "host path /srv/media"
        in (await shop.update(rule=BackupRule.REQUIRED, files=files)).summary
    )
    assert (await shop.update(files=files)).succeeded
    effects = await shop.effects()
    assert "All later changes are lost" in effects
    assert "Volume shop_files cannot be restored, because a label excludes it" in effects
    assert "Host path /srv/media cannot be restored" in effects
    assert "had failed" not in effects


@with_shop
async def test_version_without_backup_is_refused(shop):
    await shop.update()
    await shop.update("web:3", BackupRule.NONE)
    with pytest.raises(NotFound, match=r"version 2 of shop has no backup.*those of version 1"):
        await shop.roll_back()
    way = r"none for an image that the deploy builds.*newest backup is of 2.*shoal app restore"
    with pytest.raises(NotFound, match=way):
        await shop.roll_back()
    with pytest.raises(NotFound, match="has no backup '2"):
        await shop.roll_back(backup=shop.backups[0].id)


@with_shop
async def test_new_leaders_finish_rollback_of_jobs_and_recreated_services(shop):
    def others(tag: int, mode: str) -> dict:
        every_minute = {"mode": "replicated-job", "labels": {JOB_SCHEDULE: "* * * * *"}}
        return {
            "cron": {"image": f"job:{tag}", "deploy": every_minute},
            "log": {"image": f"log:{tag}", "deploy": {"mode": mode}},
        }

    assert (await shop.update("web:1", **others(1, "global"))).succeeded
    shop.apps.disks.seconds = 70
    async with changing_leaders(shop.cluster, 0.3):
        assert (await shop.update(**others(2, "replicated"))).succeeded
        assert (await shop.roll_back()).succeeded
    await asyncio.sleep(120)
    assert (shop.state, shop.stopped) == (OLD, set())
    assert shop.starts == {("2", "migrated"), ("1", "rows")}


@with_shop
async def test_failed_migration_job_runs_after_backup_and_is_undone(shop):
    def migrating(image: str) -> dict:
        job = {**after(image, "db", "started"), "restart": "no"}
        return {"migrate": job, "api": after("api", "migrate", "completed_successfully")}

    assert (await shop.update("web:1", **migrating("once:1"))).succeeded
    for _ in range(2):
        assert "shop 2 --with-data" in (await shop.update(**migrating("crash:2"))).summary
    assert (await shop.roll_back()).succeeded
    assert (shop.state, shop.starts, shop.stopped) == (OLD, {("1", "rows")}, set())


@with_shop
async def test_rollback_supersedes_update_that_is_still_running(shop):
    update = shop.cluster.start(shop.update("hung:2"))
    await asyncio.sleep(40)
    assert shop.data == "migrated"
    assert (await shop.roll_back()).succeeded
    assert "superseded" in (await update).summary
    assert (shop.state, shop.starts) == (OLD, {("1", "rows")})


@with_shop
async def test_volume_of_down_node_is_restored_on_another_one(shop):
    await shop.update()
    await shop.apps.set_up(lost := shop.apps.home("shop_db"), is_up=False)
    await asyncio.sleep(30)
    assert "Volume shop_db moves to" in await shop.effects()
    verdict = await shop.roll_back()
    assert verdict.succeeded
    assert "To return to the replaced data" not in verdict.summary
    assert (shop.state, shop.apps.disks.contents[lost, "shop_db"]) == (OLD, "migrated")


@with_shop
async def test_dump_is_loaded_by_image_of_earlier_release(shop):
    images = []

    def after_rollout(app):
        view = coming_view(shop.memory, shop.apps.manager.sealer, app)
        images.append(image_of(view.service_named("shop_db").spec))
        return shop.apps.disks

    earlier = image_of(shop.cluster.service("db").spec)
    await shop.update(db={**release("")["services"]["db"], "image": "app:2"})
    shop.apps.disks.after_rollout = after_rollout
    assert (await shop.roll_back()).succeeded
    assert set(images) == {earlier}


@pytest.mark.parametrize("name", ["db", "monitor"])
def test_deployer_cannot_restore_into_or_stop_privileged_service(name):
    @with_shop
    async def run(shop):
        service = release("")["services"].get(name, {"image": "app"})
        others = {name: {**service, "cap_add": ["SYS_ADMIN"]}}
        await shop.update("web:1", **others)
        await shop.update(**others)
        with acting_as(caller(*DEPLOYER, via="")), pytest.raises(PermissionDenied):
            await shop.roll_back()

    run()


@with_shop
async def test_present_release_starts_again_if_caller_loses_access(shop):
    await shop.update()
    await shop.apps.manager.create(account(*DEPLOYER))
    with acting_as(caller(*DEPLOYER)):
        rollback = await shop.rolling_back(lambda work: len(work.stopped) == 3)
    await change_account(shop.cluster, account(*DEPLOYER), None)
    assert "no longer has access" in (await rollback).summary
    await asyncio.sleep(60)
    assert (shop.state, shop.stopped) == (NEW, set())
    assert shop.cluster.running("db")


@pytest.mark.parametrize(("image", "pause"), [("crash:3", 13 * HOUR), ("web:2", 1)])
def test_earlier_failed_update_costs_no_later_writes(image, pause):
    @with_shop
    async def run(shop):
        await shop.update("crash:3")
        shop.apps.write(shop_db="more rows")
        await asyncio.sleep(pause)
        await shop.update(image)
        assert f"--backup {shop.backups[0].id} chooses it" in await shop.effects()
        assert (await shop.roll_back()).succeeded
        assert shop.state == ("web:1", "more rows")

    run()


async def without_driver(shop, stage: Stage) -> asyncio.Task:
    """Return a rollback whose app is stopped, and whose work has reached the stage."""
    rollback = await shop.rolling_back(lambda work: len(work.stopped) == 3)
    shop.apps.manager.leading.cancel()
    await asyncio.sleep(60 if stage is Stage.READY else 0)
    assert shop.memory.keyed(DataWork, "shop").stage is stage
    return rollback


@pytest.mark.parametrize("stage", [Stage.SWAP, Stage.READY])
@pytest.mark.parametrize("is_new_cluster", [False, True])
def test_recovered_cluster_starts_no_release_on_unknown_data(stage, is_new_cluster):
    @with_shop
    async def run(shop):
        await shop.update()
        rollback = await without_driver(shop, stage)
        with pytest.raises(Conflict, match="is replacing the data"):
            await shop.cluster.remover.remove()
        forgotten = shop.memory.all_keyed(AppRestore) if is_new_cluster else ()
        cluster = replace(shop.memory.cluster(), forced_at=shop.apps.now())
        await shop.apps.manager.write(Update(cluster), *map(Delete, forgotten))
        await shop.apps.change_leader(600)
        await asyncio.sleep(5)
        async with changing_leaders(shop.cluster, HOUR):
            assert "recovery. shop stays stopped" in (await rollback).summary
            assert len(shop.stopped) == 3
            assert (await shop.roll_back(version=1)).succeeded
        assert shop.state == OLD

    run()


@with_shop
async def test_specs_follow_data_if_caller_loses_access_after_swap(shop):
    await shop.update()
    await shop.apps.manager.create(account(*DEPLOYER))
    with acting_as(caller(*DEPLOYER)):
        rollback = await shop.rolling_back(lambda work: work.has_begun_swapping)
    await change_account(shop.cluster, account(*DEPLOYER), None)
    assert "no longer has access" in (await rollback).summary
    assert (shop.state, shop.starts) == (OLD, set())


@with_shop
async def test_app_stays_stopped_if_earlier_spec_is_refused_after_swap(shop):
    public = {"image": "api", "ports": [{"target": 80, "published": "8080"}]}
    await shop.update("web:1", api=public)
    await shop.update(api={"image": "api"})
    rollback = await shop.rolling_back(lambda work: work.stopped)
    assert (await shop.cluster.deploy(project(api=public), "blog")).succeeded
    summary = (await rollback).summary
    assert ("8080" in summary, "shop stays stopped" in summary, shop.starts) == (
        True,
        True,
        set(),
    )


@pytest.mark.parametrize("first", ["unreadable", "broken swap", "plain", "failed plain"])
def test_default_version_is_that_of_rollback_which_lacks_its_data(first):
    @with_shop
    async def run(shop):
        await shop.update()
        if first == "unreadable":
            shop.apps.disks.failing.add("shop_files")
            await shop.roll_back()
            shop.apps.disks.failing.clear()
        elif first == "broken swap":
            await break_swap(shop)
        else:
            shop.broken = "1" if first == "failed plain" else ""
            await shop.cluster.rollback()
            shop.broken = ""
        assert (await shop.roll_back()).succeeded
        assert shop.state == OLD

    run()


@pytest.mark.parametrize("is_deployed", [False, True])
def test_tag_from_stored_variable_never_starts_on_data_of_another_tag(is_deployed):
    @with_shop
    async def run(shop):
        app, text = SettingsApp(shop.cluster), json.dumps(release("web:${TAG}"))
        await app.set(TAG="1", no_deploy=True)
        await app.deploy(text)
        first = max(shop.cluster.versions())
        for tag in "23":
            await app.set(TAG=tag, no_deploy=is_deployed)
            assert not is_deployed or (await app.deploy(text)).succeeded
        with pytest.raises(FailedPrecondition, match="web:3 in place of web:1"):
            await shop.roll_back(version=first)
        for service in shop.memory.services_of_app("shop"):
            await shop.apps.manager.write(*stopping(shop.memory, service, shop.apps.now()))
        await app.set(TAG="1")
        assert ("1", "migrated") not in shop.starts
        assert (await shop.roll_back(version=first)).succeeded
        assert (shop.state, shop.starts) == (OLD, {("1", "rows")})

    run()


@with_shop
async def test_schedule_takes_backup_and_skips_digest_that_was_rolled_back(shop):
    await shop.update("web:1", api={**WEB, "image": "api"})
    shop.cluster.moved = {"api": "new"}
    await run_schedule(shop.cluster, 120)
    assert contents(shop.cluster, "api") == ["new"]
    shop.apps.write(shop_db="migrated")
    assert (await shop.roll_back()).succeeded
    await run_schedule(shop.cluster, 120)
    assert (contents(shop.cluster, "api"), shop.data) == (["api"], "rows")


@with_shop
async def test_rollback_ends_held_canary_that_has_migrated(shop):
    await turn_on_ingress(shop.apps.manager)
    async with asyncio.TaskGroup() as group:
        (canaries := CanaryCluster(shop.cluster, group)).elect()
        await shop.update("web:1", api=routed("api:1"))
        held = CanaryOptions(share=10)
        await shop.cluster.deploy(release("web:1", api=routed("api:2")), canary=held)
        assert shop.data == "migrated"
        assert (await shop.roll_back()).succeeded
        assert (shop.state, shop.starts) == (OLD, {("1", "rows")})
        assert canaries.names() == {"db", "files", "web", "api"}
        canaries.resign()


@pytest.mark.slow
@with_shop
async def test_version_and_its_images_are_kept_as_long_as_its_backup(shop):
    await shop.update()
    for number in range(3, 14):
        await shop.update(f"web:{number}", BackupRule.NONE)
    assert list(shop.cluster.versions()) == [1, *range(4, 14)]
    assert (await shop.roll_back(version=1)).succeeded
    assert shop.state == OLD


@pytest.mark.parametrize("content", ["new", "crash"])
def test_deploy_keeps_out_the_image_that_was_rolled_back_with_data(content):
    @with_shop
    async def run(shop):
        api = {"image": "api", "pull_policy": "always"}
        await shop.update("web:1", api=api)
        shop.cluster.moved = {"api": content}
        await shop.update("web:1", api=api)
        assert (await shop.roll_back()).succeeded
        assert (await shop.update("web:1", api=api)).succeeded
        assert contents(shop.cluster, "api") == ["api"]

    run()
