"""The leader tests whether backups restore, and reports those that cannot be relied on."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.backup.volumes.status import backup_status
from shoal.model.api import volume_backups
from shoal.model.backups import volume_jobs
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.changes import Update
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable
from shoal.model.volumes.retention import Retention
from tests.polling import until
from tests.unit.manager.backup.backed_up_apps import HOUR, MINUTE, app_with, simulated
from tests.unit.manager.backup.test_volume_schedule import alerted, deploy_untested

ONLY_THE_LAST = Retention(hourly=0, daily=1, weekly=0, monthly=0)
PASSED = volume_jobs.Tested(checked="1 file")
FAILED = volume_jobs.Tested(failure="ERROR: no such function")


def status(apps, volume: str = "shop_data"):
    return next(v for v in backup_status(apps.memory, apps.now()).volumes if v.volume == volume)


async def request(apps, *volumes: str) -> None:
    body = volume_backups.RestoreTestRequest(volumes=volumes)
    await apps.call(apps.handlers.test_restore, body)


async def run_test(apps):
    await request(apps)
    return await until(
        lambda: status(apps).restore_test,
        lambda test: not test.is_requested,
        seconds=None,
        pause=1,
    )


async def scheduled(apps, cron="@yearly", **selection) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule(cron=cron, **selection)


@simulated
async def test_backup_with_doubts_is_an_alert_until_one_has_none(apps) -> None:
    await scheduled(apps, retention=ONLY_THE_LAST)
    apps.disks.doubts = ("the files of a running PostgreSQL were copied",)
    await apps.back_up()
    assert (status(apps).state, status(apps).message) == ("damaged", *apps.disks.doubts)
    assert "running PostgreSQL" in apps.problems()["backup/app/shop"].reason
    assert alerted(apps) == ["backup-failed"]
    assert (await run_test(apps)).result == "passed"
    assert status(apps).state == "damaged"

    apps.disks.doubts = ()
    await apps.back_up()
    assert status(apps).state == "ok"
    assert not apps.memory.all_keyed(BackupDoubt)


@simulated
async def test_first_backup_and_new_image_are_tested_once(apps) -> None:
    await scheduled(apps)
    assert (status(apps).restore_test.result, apps.disks.tests) == ("untested", [])
    await asyncio.sleep(7 * MINUTE)
    test = status(apps).restore_test
    assert (test.result, test.message, test.passed_at) == ("passed", "1 file", test.at)
    assert test.seconds == pytest.approx(10, abs=1)

    apps.write(shop_data="later")
    await apps.back_up()
    await apps.change_leader()
    await asyncio.sleep(20 * MINUTE)
    assert apps.disks.tests == ["new"]
    await apps.deploy(app_with("data", image="app:2"))
    await asyncio.sleep(20 * MINUTE)
    assert apps.disks.tests == ["new", "later"]


@simulated
async def test_backup_is_tested_again_after_a_week(apps) -> None:
    await scheduled(apps)
    await run_test(apps)
    for days, tests in ((6, 1), (2, 2)):
        record = apps.memory.keyed(RestoreTestRecord, "shop/shop_data/1")
        earlier = replace(record, ended_at=record.ended_at - timedelta(days=days))
        await apps.manager.write(Update(earlier))
        await asyncio.sleep(2 * MINUTE)
        assert len(apps.disks.tests) == tests


@simulated
async def test_failed_test_is_an_alert_and_keeps_old_backups_until_one_passes(apps) -> None:
    await scheduled(apps, "@hourly", retention=ONLY_THE_LAST)
    apps.disks.tested = FAILED
    assert (await run_test(apps)).result == "failed"
    assert "ERROR: no such function" in apps.problems()["backup/app/shop"].reason
    assert alerted(apps) == ["backup-failed"]

    apps.disks.tested = Unavailable("the storage does not answer")
    test = await run_test(apps)
    assert (test.result, test.message) == ("untested", "the storage does not answer")
    await asyncio.sleep(3 * HOUR)
    assert status(apps).state == "damaged"
    assert len(apps.storage.repositories["shop_data"].saved) == 4

    apps.disks.tested = PASSED
    await run_test(apps)
    await asyncio.sleep(HOUR)
    assert status(apps).state == "ok"
    assert len(apps.storage.repositories["shop_data"].saved) == 2  # and the first


@simulated
async def test_obstacle_is_neither_a_pass_nor_a_problem(apps) -> None:
    await scheduled(apps)
    apps.disks.tested = volume_jobs.Tested(obstacle="no room")
    test = await run_test(apps)
    assert (test.result, test.message, test.passed_at) == ("untested", "no room", None)
    assert status(apps).state == "ok"

    await apps.set_up(apps.home("shop_data"), is_up=False)
    assert "is down" in (await run_test(apps)).message


@simulated
async def test_backup_that_left_the_storage_fails_its_test(apps) -> None:
    await scheduled(apps)
    apps.storage.repositories.clear()
    assert "no longer has a backup" in (await run_test(apps)).message
    assert status(apps).state == "damaged"


@simulated
async def test_one_test_runs_at_a_time_and_no_backup_or_restore_waits_for_it(apps) -> None:
    await apps.deploy(app_with("data", "more"))
    await apps.schedule(cron="@yearly", retention=ONLY_THE_LAST)
    apps.disks.test_seconds = HOUR
    await request(apps)
    await asyncio.sleep(MINUTE)
    (tested,) = apps.disks.testing
    assert not status(apps, tested).is_busy

    async with asyncio.timeout(2 * MINUTE):
        await apps.back_up()
    assert apps.disks.testing == [tested]
    assert len(apps.storage.repositories[tested].saved) == 2

    apps.disks.test_seconds = 10
    await apps.begin_restore()
    await asyncio.sleep(2)
    assert apps.disks.testing == []
    async with asyncio.timeout(5 * MINUTE):
        assert (await apps.restored()).state == "done"
    await asyncio.sleep(MINUTE)
    assert status(apps, tested).restore_test.result == "passed"


@simulated
async def test_new_leader_runs_the_requested_test(apps) -> None:
    await scheduled(apps)
    await request(apps, "data")
    await asyncio.sleep(2)
    await apps.change_leader()
    await asyncio.sleep(20)
    assert status(apps).restore_test.result == "passed"


@simulated
async def test_label_turns_tests_off(apps) -> None:
    await scheduled(apps)
    apps.disks.tested = FAILED
    await run_test(apps)
    await deploy_untested(apps, "data")
    assert (await run_test(apps)).result == "off"
    await asyncio.sleep(20 * MINUTE)
    assert (status(apps).state, len(apps.disks.tests)) == ("ok", 1)


@simulated
async def test_request_without_a_schedule_or_for_an_unknown_volume_is_refused(apps) -> None:
    await apps.deploy(app_with("data"))
    with pytest.raises(FailedPrecondition, match="no backup schedule covers app shop"):
        await request(apps)
    await apps.schedule()
    with pytest.raises(NotFound, match="no volume 'other'"):
        await request(apps, "other")


@simulated
async def test_lasting_doubt_does_not_fill_the_storage(apps) -> None:
    apps.disks.doubts = ("the tables of MyISAM were not locked",)
    await scheduled(apps, "@hourly", retention=ONLY_THE_LAST)
    await asyncio.sleep(3 * HOUR)
    assert status(apps).state == "damaged"
    assert len(apps.storage.repositories["shop_data"].saved) == 2


@pytest.mark.parametrize(("ran_out_of_room", "tests"), [(True, 1), (False, 3)])
def test_download_that_ran_out_of_room_is_not_retried_within_hours(ran_out_of_room, tests):
    @simulated
    async def run(apps) -> None:
        await apps.deploy(app_with("data"))
        await apps.schedule(cron="@yearly")
        apps.disks.tested = volume_jobs.Tested(
            obstacle="no room", ran_out_of_room=ran_out_of_room
        )
        await asyncio.sleep(13 * HOUR)
        assert len(apps.disks.tests) == tests

    run()
