"""`shoal rollback --with-data` starts neither release on the data of the other."""

import asyncio

import pytest

from manager.control.services import ServiceUpdate
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.changes import Delete
from shoal.model.data_work import BackupRule
from shoal.model.errors import Conflict, NotFound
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
async def test_retried_update_that_was_rolled_back_keeps_first_backup(shop):
    for _ in range(2):
        verdict = await shop.update("crash:2")
        assert "`shoal rollback shop 1 --with-data`" in verdict.summary
    assert shop.state == ("web:1", "migrated")
    retry = shop.backups[1].id
    assert f"--backup {retry} chooses it" in await shop.effects()
    assert "Version 2 had failed before this backup" in await shop.effects(backup=retry)
    assert (await shop.roll_back()).succeeded
    assert (shop.state, shop.stopped) == (OLD, set())


@with_shop
async def test_earlier_release_that_fails_is_not_rolled_back_to_newer_one(shop):
    await shop.update()
    shop.broken = "1"
    assert not (await shop.roll_back()).succeeded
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
    with pytest.raises(NotFound, match="has no backup '2"):
        await shop.roll_back(backup=shop.backups[0].id)
