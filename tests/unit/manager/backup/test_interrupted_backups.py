"""An interrupted backup keeps its uploads, unless the storage is full or they are old."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from shoal.common.backup.s3_retries import is_full
from shoal.common.backup.storage_full import StorageFull
from shoal.model.api.volume_backups import BackupRequest
from shoal.model.backups.backup_work import UPLOADS_KEPT_FOR, BackupWork
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Update
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.polling import until
from tests.unit.manager.backup.backed_up_apps import HOUR, MINUTE, app_with, simulated


async def fail_first_backup(apps, error: Exception):
    await apps.deploy(app_with("data"))
    apps.disks.errors["shop_data"] = error
    await apps.schedule(cron="@yearly")
    return apps.storage.repositories["shop_data"]


@pytest.mark.parametrize("error", [Unavailable("no answer"), FailedPrecondition("killed")])
def test_repeated_interruptions_prune_nothing_and_each_attempt_reuses_the_uploads(error):
    @simulated
    async def run(apps):
        repository = await fail_first_backup(apps, error)
        await until(lambda: len(apps.disks.begun), lambda n: n == 4, seconds=None, pause=1)
        apps.disks.errors.clear()
        await asyncio.sleep(MINUTE)
        await apps.back_up()
        assert (repository.prunes, repository.indexings, len(repository.saved)) == (0, 3, 2)

    run()


@simulated
async def test_new_leader_reuses_the_uploads(apps):
    await apps.deploy(app_with("data"))
    scheduling = apps.cluster.start(apps.schedule(cron="@yearly"))
    await until(lambda: apps.disks.running, bool, seconds=None, pause=1)
    await apps.change_leader()
    await scheduling
    assert apps.storage.repositories["shop_data"].indexings == 1


@simulated
async def test_full_storage_is_pruned_after_the_first_failure(apps):
    repository = await fail_first_backup(apps, StorageFull("no space"))
    assert repository.prunes == 1


@simulated
async def test_uploads_of_a_backup_that_keeps_failing_expire(apps):
    repository = await fail_first_backup(apps, FailedPrecondition("the dump has failed"))
    await asyncio.sleep(5)
    (work,) = apps.memory.all_keyed(BackupWork)
    earlier = work.interrupted_at - UPLOADS_KEPT_FOR
    await apps.manager.write(Update(replace(work, interrupted_at=earlier)))
    await asyncio.sleep(HOUR)
    assert repository.prunes == 1


@simulated
async def test_backup_that_advances_between_lost_contacts_is_retried_without_backoff(apps):
    repository = await fail_first_backup(apps, Unavailable("connection reset"))
    repository.has_received_data = True
    await asyncio.sleep(5 * MINUTE)
    assert len(apps.disks.begun) > 10
    repository.has_received_data, apps.disks.begun = False, []
    await asyncio.sleep(5 * MINUTE)
    assert len(apps.disks.begun) < 6


@simulated
async def test_backup_of_another_copy_does_not_prune_the_uploads(apps):
    project = app_with("data")
    project["services"]["data"]["deploy"] = {"mode": "global"}
    await apps.deploy(project)
    for node in apps.memory.nodes():
        await apps.disks.put(node.id, "shop_data", "new")
    await apps.schedule(cron="@yearly")
    records = apps.memory.all_keyed(VolumeBackupRecord)
    assert len(records) > 1
    earlier = apps.now() - timedelta(days=2)
    await apps.manager.write(*(Update(replace(r, pruned_at=earlier)) for r in records))
    apps.disks.errors["shop_data"] = FailedPrecondition("killed")
    await apps.call(apps.handlers.back_up, BackupRequest())
    repository = apps.storage.repositories["shop_data"]
    await until(lambda: apps.states()["shop_data"], "failed".__eq__, seconds=None, pause=1)
    apps.disks.errors.clear()
    saved = len(repository.saved)
    await until(lambda: len(repository.saved), lambda n: n > saved, seconds=None, pause=1)
    await asyncio.sleep(2)
    assert repository.prunes == 0
    await asyncio.sleep(10 * MINUTE)
    assert repository.prunes > 0


@pytest.mark.parametrize(
    ("method", "status", "code", "expected"),
    [
        ("PUT", 507, "", True),
        ("PUT", 400, "XMinioAdminBucketQuotaExceeded", True),
        ("PUT", 403, "AccessDenied", True),
        ("GET", 403, "AccessDenied", False),
        ("PUT", 403, "RequestTimeTooSkewed", False),
        ("PUT", 503, "SlowDown", False),
    ],
)
def test_only_refusals_of_room_mean_a_full_bucket(method, status, code, expected):
    assert is_full(method, status, code) is expected


@pytest.mark.parametrize(("gets_further", "prunes"), [(True, 0), (False, 1)])
def test_uploads_do_not_expire_while_each_attempt_gets_further(gets_further, prunes):
    @simulated
    async def run(apps):
        apps.disks.bytes_read = 10**9
        repository = await fail_first_backup(apps, Unavailable("connection reset"))
        repository.has_received_data = True
        (work,) = await until(
            lambda: apps.memory.all_keyed(BackupWork),
            lambda works: works[0].furthest,
            seconds=None,
            pause=1,
        )
        earlier = work.interrupted_at - UPLOADS_KEPT_FOR
        await apps.manager.write(Update(replace(work, interrupted_at=earlier)))
        apps.disks.bytes_read += 10**9 * gets_further
        await asyncio.sleep(10 * MINUTE)
        assert repository.prunes == prunes

    run()


async def begin_long_backup(apps):
    """Return the task of a command that waits for a first backup."""
    await apps.deploy(app_with("data", on="w1"))
    apps.disks.seconds = 100
    waiting = apps.cluster.start(apps.schedule(cron="@yearly"))
    await until(lambda: apps.disks.running, bool, seconds=None, pause=1)
    return waiting


@pytest.mark.parametrize(("seconds", "state"), [(10, "ok"), (2 * MINUTE, "failed")])
def test_command_waits_for_a_backup_whose_node_is_briefly_down(seconds, state):
    @simulated
    async def run(apps):
        waiting = await begin_long_backup(apps)
        await apps.set_up(apps.home("shop_data"), is_up=False)
        await asyncio.sleep(seconds)
        assert waiting.done() == (state == "failed")
        if not waiting.done():
            assert apps.states() == {"shop_data": "waiting"}
            await apps.set_up(apps.home("shop_data"), is_up=True)
            await waiting
        assert apps.states() == {"shop_data": state}

    run()


@pytest.mark.parametrize(("returns", "state"), [(True, "ok"), (False, "failed")])
def test_command_waits_for_a_backup_that_resumes_after_a_lost_contact(returns, state):
    @simulated
    async def run(apps):
        waiting = await begin_long_backup(apps)
        repository = apps.storage.repositories["shop_data"]
        apps.disks.errors["shop_data"] = Unavailable("connection reset")
        repository.has_received_data = True
        await until(lambda: len(apps.disks.begun), lambda n: n == 2, seconds=None, pause=1)
        assert (waiting.done(), apps.states()) == (False, {"shop_data": "waiting"})
        repository.has_received_data = False
        if returns:
            apps.disks.errors.clear()
        await waiting
        assert apps.states() == {"shop_data": state}

    run()


@simulated
async def test_backup_before_a_restore_reuses_the_uploads_of_a_cancelled_one(apps):
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="@yearly")
    await apps.begin_restore()
    await apps.restored(when=lambda restore: "present data" in "".join(restore.steps))
    await asyncio.sleep(2)
    await apps.call(apps.handlers.cancel)
    await asyncio.sleep(MINUTE)
    assert not (await apps.restore()).error
    assert apps.storage.repositories["shop_data"].indexings == 1
    assert not any(work.is_unfinished for work in apps.memory.all_keyed(BackupWork))
