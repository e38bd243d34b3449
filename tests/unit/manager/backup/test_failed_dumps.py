"""The files that are saved after a failed dump, and the last good backup before them."""

import asyncio
import re

from manager.apps.rollout.service_stops import stopping
from manager.backup.volumes.status import backup_status
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Delete
from shoal.model.formats.wording import utc_text
from shoal.model.volumes.retention import Retention
from tests.unit.manager.backup.backed_up_apps import HOUR, MINUTE, app_with, simulated
from tests.unit.manager.backup.defined_apps import back_up_shop, defined_apps, with_place
from tests.unit.manager.backup.migrating_app import with_shop
from tests.unit.manager.backup.volume_restore.test_restore_verdict import (
    crash_on_old_data,
    effects,
)

DENIED = "the dump of service db failed: access denied"


async def break_dumps(apps, **schedule) -> None:
    await apps.deploy(app_with("db", "files"))
    await apps.schedule(**schedule)
    apps.write(shop_db="good", shop_files="good")
    await asyncio.sleep(HOUR + 5 * MINUTE)
    apps.write(shop_db="later", shop_files="later")
    apps.disks.dump_error = DENIED


@simulated
async def test_failed_dump_is_retried_but_files_are_saved_once_for_each_period(apps):
    await break_dumps(apps)
    await asyncio.sleep(2 * HOUR)

    assert apps.storage.repositories["shop_db"].contents.count("later") == 2
    status = backup_status(apps.memory, apps.now()).volumes[0]
    assert (status.state, status.method) == ("failed", "files")
    assert status.message == f"{DENIED}. In its last backup, the files were in use"
    assert status.message in apps.problems()["backup/app/shop"].reason

    apps.disks.dump_error = ""
    await asyncio.sleep(HOUR)
    assert set(apps.states().values()) == {"ok"}


@simulated
async def test_restore_takes_newest_backup_and_names_last_good_one_that_retention_kept(apps):
    await break_dumps(apps, retention=Retention(hourly=1, daily=0, weekly=0, monthly=0))
    await asyncio.sleep(4 * HOUR)
    backups = await apps.call(apps.handlers.list_scheduled)
    assert DENIED in backups[0].volumes[0].doubt
    good = next(backup for backup in backups if backup.volumes[0].method == "dump")

    plan = await apps.call(apps.handlers.plan, RestoreRequest())
    (caution,) = (effect for effect in plan.effects if DENIED in effect)
    assert utc_text(plan.volumes[0].taken_at) in caution
    assert f"`shoal app restore --app shop --backup {good.id}`" in caution

    await apps.restore(snapshots=tuple(volume.snapshot for volume in plan.volumes))
    assert apps.content("shop_db") == "later"
    await apps.restore(backup=good.id)
    assert (apps.content("shop_db"), apps.content("shop_files")) == ("good", "good")


@simulated
async def test_offer_and_plan_for_lost_node_have_the_doubt(apps):
    await break_dumps(apps)
    await apps.back_up()
    await apps.set_up(apps.home("shop_db"), is_up=False)

    actions = [action for problem in apps.problems().values() for action in problem.actions]
    assert any("the files were in use" in action.confirm for action in actions)
    plan = await apps.call(apps.handlers.plan, RestoreRequest(lost=True))
    assert "restore --app shop --lost --backup " in " ".join(plan.effects)


@with_shop
async def test_files_after_failed_dump_stop_update_but_doubted_backup_does_not(shop):
    shop.apps.disks.dump_error = DENIED
    verdict = await shop.update()
    assert f"its backup failed: volume shop_db: {DENIED}" in verdict.summary
    assert (shop.state, shop.backups) == (("web:1", "rows"), [])

    shop.apps.disks.dump_error = ""
    shop.apps.disks.doubts = ("a table was written to",)
    assert (await shop.update()).succeeded


@with_shop
async def test_backup_before_update_is_listed_with_its_own_reason(shop):
    assert (await shop.update()).succeeded
    await shop.apps.back_up()
    backups = await shop.apps.call(shop.apps.handlers.list_scheduled)
    assert [backup.reason for backup in backups] == ["manual", "before update", "scheduled"]


@with_place
async def test_restore_with_deploy_names_last_good_backup_without_the_old_store(place):
    async with defined_apps(place) as old:
        await back_up_shop(old)
        old.apps.write(shop_db="later")
        old.apps.disks.dump_error = DENIED
        await old.back_up()
    place.hand_over()
    async with defined_apps(place) as new:
        (caution,) = (effect for effect in (await new.plan()).effects if DENIED in effect)
        (good,) = re.findall(r"--deploy --backup (\S+)`, with the same --from", caution)
        assert (await new.recover(backup=good)).succeeded
        assert new.apps.content("shop_db") == "rows"


@simulated
async def test_data_that_failed_its_restore_displaces_no_good_backup(apps):
    await apps.deploy(app_with("data"))
    apps.write(shop_data="old")
    await apps.schedule(retention=Retention(hourly=2, daily=0, weekly=0, monthly=0))
    (broken,) = await apps.call(apps.handlers.list_scheduled)
    apps.write(shop_data="good")
    await asyncio.sleep(HOUR)
    crash_on_old_data(apps)
    assert (await apps.restore(backup=broken.id, skip_backup=True)).error
    await asyncio.sleep(10 * MINUTE)
    assert apps.states() == {"shop_data": "damaged"}

    await apps.manager.write(*stopping(apps.memory, apps.cluster.service("data"), apps.now()))
    await asyncio.sleep(3 * HOUR)
    assert "good" in apps.storage.repositories["shop_data"].contents
    assert "Its last good backup is of" in await effects(apps)

    apps.cluster.start_fault = lambda _: None
    await apps.deploy(app_with("data", image="fixed"))
    await asyncio.sleep(HOUR)
    await apps.manager.write(*stopping(apps.memory, apps.cluster.service("data"), apps.now()))
    await apps.back_up()
    assert apps.states() == {"shop_data": "ok"}


@with_shop
async def test_rollback_with_data_warns_about_a_doubted_backup(shop):
    shop.apps.disks.doubts = ("a table was written to",)
    await shop.update()
    shop.apps.disks.doubts = ()
    assert (await shop.roll_back()).succeeded
    assert "a table was written to" in " ".join((await shop.apps.restored()).steps)


async def fail_restore_of_newest_backup(apps, *contents: str) -> list[str]:
    """Back up each content hourly, and restore the last. Return the backups, oldest first."""
    await apps.deploy(app_with("data"))
    await apps.schedule(retention=Retention(hourly=len(contents), daily=0, weekly=0, monthly=0))
    for content in contents:
        apps.write(shop_data=content)
        await asyncio.sleep(HOUR)
    newest = (await apps.call(apps.handlers.list_scheduled))[: len(contents)]
    crash_on_old_data(apps)
    assert (await apps.restore(skip_backup=True)).error
    await asyncio.sleep(10 * MINUTE)
    assert apps.states() == {"shop_data": "damaged"}
    return [backup.id for backup in reversed(newest)]


async def stop_for(apps, seconds: float) -> None:
    await apps.manager.write(*stopping(apps.memory, apps.cluster.service("data"), apps.now()))
    await asyncio.sleep(seconds)


async def advised_backups(apps) -> list[str]:
    return re.findall(r"--backup ([\d-]+)", await effects(apps))


@simulated
async def test_backup_whose_restore_failed_is_not_named_as_the_last_good_one(apps):
    good, _ = await fail_restore_of_newest_backup(apps, "good", "old")
    assert await advised_backups(apps) == [good]


@simulated
async def test_retention_keeps_the_good_backup_before_one_whose_restore_failed(apps):
    good, _ = await fail_restore_of_newest_backup(apps, "good", "old")
    await stop_for(apps, 5 * HOUR)
    assert await advised_backups(apps) == [good]


@simulated
async def test_failed_restores_are_remembered_after_their_record_is_gone(apps):
    good, also_bad, _ = await fail_restore_of_newest_backup(apps, "good", "old", "old")
    assert (await apps.restore(backup=also_bad, skip_backup=True)).error
    await apps.manager.write(Delete(apps.memory.keyed(AppRestore, "shop")))
    await stop_for(apps, 5 * HOUR)
    assert await advised_backups(apps) == [good]


@simulated
async def test_restore_that_is_cancelled_before_its_verdict_blames_no_backup(apps):
    good, _ = await fail_restore_of_newest_backup(apps, "good", "old")
    await apps.begin_restore(backup=good, skip_backup=True)
    await apps.restored(when=lambda restore: restore.volumes[0].is_done)
    await apps.call(apps.handlers.cancel)
    await asyncio.sleep(10)
    await stop_for(apps, 2 * HOUR)
    assert apps.states() == {"shop_data": "damaged"}
    assert await advised_backups(apps) == [good]
