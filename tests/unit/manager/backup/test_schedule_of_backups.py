"""The leader takes backups when they are due, and missed backups are reported."""

import asyncio
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from manager.backup.cluster.backups import Backups
from manager.backup.cluster.files import BackupFiles
from manager.backup.cluster.scheduled_backups import Save, ScheduledBackups
from manager.backup.cluster.snapshot import read_snapshot
from manager.backup.cluster.status import backup_status, begun_backup, overdue
from manager.backup.settings.schedule import run_now, set_schedule
from manager.backup.storage_names import storage_name
from manager.cluster_objects.wait_until import wait_until
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.kv import Put
from shoal.cli.doctor.backup import judge_backup
from shoal.common.backup.directory import Directory
from shoal.common.backup.encryption import decrypt
from shoal.common.backup.file_names import times_of
from shoal.common.random_values import SystemIds
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.changes import Create, Decision
from shoal.model.cluster_backups import (
    MANUAL,
    SCHEDULED,
    BackupSchedule,
    Credentials,
    Destination,
    ScheduleRequest,
    ScheduleSpec,
)
from shoal.model.errors import InvalidArgument
from shoal.model.requested_backups import RequestedBackups
from tests.builders import at, make_cluster, settle, tables
from tests.controllers import run_controller
from tests.simulation.virtual_time import VirtualClock, virtual_test
from tests.unit.manager.api.manager_api import CLUSTER, Manager, running_manager

KEY = b"k" * 32


def request(location: str = "/b", cron: str = "@yearly", keep: int = 2) -> ScheduleRequest:
    spec = ScheduleSpec(cron=cron, destination=Destination(location=location), keep=keep)
    return ScheduleRequest(spec=spec, credentials=Credentials(passphrase="open sesame"))


def no_images() -> AsyncMock:
    return AsyncMock(is_retry_due=lambda: False)


async def take_backups(manager: Manager, save: Save, images: AsyncMock | None = None) -> None:
    await run_controller(
        "backups",
        manager.kv,
        manager.memory,
        lambda c: (
            ScheduledBackups(
                manager.memory, c.commit, save, manager.clock, images or no_images()
            ).reconcile
        ),
    )


@pytest.mark.slow
async def test_failure_is_reported_and_next_backup_has_all_persistent_keys(
    tmp_path: Path,
) -> None:
    place = tmp_path / "backups"
    place.touch()
    old = [f"shoal-{CLUSTER[:12]}-2020010{day}T000000Z.backup" for day in (1, 2)]
    foreign = [f"{old[0]}.keep", "shoal-another-20200101T000000Z.backup"]
    async with running_manager() as manager, asyncio.TaskGroup() as group:
        memory, now = manager.memory, manager.clock.now()
        lease = (await manager.kv.lease_grant(600)).id
        await manager.kv.txn((), (Put(b"future/kind", b"\xff"), Put(b"passing", b"", lease)))
        files = BackupFiles(manager.kv, KEY, CLUSTER, manager.clock)
        group.create_task(take_backups(manager, files.save), name="backups")
        await manager.write(
            *set_schedule(memory, request(str(place)), manager.sealer, now).changes
        )
        assert await wait_until(memory, lambda: "cannot write" in overdue(memory, now), 60)
        assert judge_backup(backup_status(memory, now)).level == "warning"
        place.unlink()
        place.mkdir()
        for name in (*old, *foreign):
            (place / name).touch()
        await manager.write(*run_now(memory, now).changes)
        assert await wait_until(memory, lambda: bool(backup_status(memory, now).last_at), 60)
        assert not overdue(memory, now)
        new = Path(backup_status(memory, now).last_location).name
        group.cancel()
    assert set(await Directory(place).names("")) == {new, old[1], *foreign}
    snapshot = await read_snapshot(
        decrypt(Directory(place).read(new), "open sesame", new), 1 << 20
    )
    values = {record.key: record.value for record in snapshot.records}
    assert values["future/kind"] == b"\xff"
    assert "passing" not in values
    assert b"sesame" not in snapshot.memory.all_keyed(BackupSchedule)[0].sealed


@pytest.mark.looptime
async def test_backup_is_taken_once_while_the_store_is_full() -> None:
    saved: list[BackupSchedule] = []
    async with running_manager() as manager, asyncio.TaskGroup() as group:
        memory, now = manager.memory, manager.clock.now()

        async def save(schedule: BackupSchedule, _: datetime | None) -> str:
            saved.append(schedule)
            manager.etcd.files.full.add(1)
            return "/b/first"

        await manager.write(*set_schedule(memory, request(), manager.sealer, now).changes)
        group.create_task(take_backups(manager, save), name="backups")
        await asyncio.sleep(60)
        manager.etcd.files.full.clear()
        assert await wait_until(memory, lambda: bool(backup_status(memory, now).last_at), 60)
        group.cancel()
    assert len(saved) == 1


@pytest.mark.looptime
async def test_backup_is_taken_once_if_the_cleanup_of_images_fails() -> None:
    save, images = AsyncMock(return_value="/b/first"), no_images()
    images.clean_up.side_effect = OSError("too many open files")
    async with running_manager() as manager, asyncio.TaskGroup() as group:
        memory, now = manager.memory, manager.clock.now()
        await manager.write(*set_schedule(memory, request(), manager.sealer, now).changes)
        group.create_task(take_backups(manager, save, images), name="backups")
        await asyncio.sleep(60)
        group.cancel()
    assert (save.await_count, backup_status(memory, now).last_location) == (1, "/b/first")


@pytest.mark.looptime
async def test_image_work_of_an_earlier_leader_does_not_hide_an_overdue_backup() -> None:
    async with running_manager() as manager, asyncio.TaskGroup() as group:
        memory, now = manager.memory, manager.clock.now()
        busy = {"busy_until": now + timedelta(hours=2)}
        storage = storage_name(request().spec.destination)
        await manager.write(
            *set_schedule(memory, request(), manager.sealer, now).changes,
            Create(ImageBackup(id=ImageBackup.id_for(SCHEDULED), **busy)),
            Create(
                ImageVerification(
                    id=ImageVerification.id_for(SCHEDULED), storage=storage, **busy
                )
            ),
        )
        later = now + timedelta(minutes=10)
        assert not overdue(memory, later)
        group.create_task(take_backups(manager, lambda *_: asyncio.Future()), name="backups")
        assert await wait_until(memory, lambda: "is overdue" in overdue(memory, later), 60)
        group.cancel()


def test_backup_is_overdue_if_no_leader_takes_it() -> None:
    view = tables(make_cluster())
    settle(view, Decision(groups=(set_schedule(view, request(), Sealer(KEY), at(0)),)))
    assert not overdue(view, at(60))
    assert "is overdue" in overdue(view, at(600))


def test_ca_rotation_makes_a_backup_due() -> None:
    view = tables(make_cluster(root_ca="old"))
    view.put(begun_backup(view, SCHEDULED, at(0)))
    assert not overdue(view, at(1))
    view.put(make_cluster(root_ca="new", updated_at=at(2)))
    assert "the CA has changed" in overdue(view, at(3))
    view.put(begun_backup(view, MANUAL, at(4)))
    assert not overdue(view, at(5))
    settle(view, Decision(groups=(set_schedule(view, request(), Sealer(KEY), at(9999)),)))
    assert backup_status(view, at(6)).is_due


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        (request(cron="often"), "is not a valid cron schedule"),
        (request(keep=0), "keep 1 to"),
        (request("backups"), "absolute path"),
        (request("ftp://host/b"), "neither a path nor s3"),
        (request("s3://bucket"), "--s3-endpoint"),
    ],
)
def test_invalid_schedule_is_rejected(wrong: ScheduleRequest, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        set_schedule(tables(), wrong, Sealer(KEY), at(0))


@pytest.mark.slow
async def test_restored_schedule_keeps_backups_from_before_the_restore(tmp_path: Path) -> None:
    before, after = (
        f"shoal-{CLUSTER[:12]}-{at(seconds):%Y%m%dT%H%M%SZ}.backup" for seconds in (-30, -10)
    )
    for name in (before, after):
        (tmp_path / name).touch()
    async with running_manager() as manager:
        memory, wanted = manager.memory, request(str(tmp_path), keep=1)
        await manager.write(*set_schedule(memory, wanted, manager.sealer, at(0)).changes)
        files = BackupFiles(manager.kv, KEY, CLUSTER, manager.clock)
        new = await files.save(memory.all_keyed(BackupSchedule)[0], at(-20))
    assert set(await Directory(tmp_path).names("")) == {before, Path(new).name}


async def test_file_of_a_clock_that_was_ahead_displaces_no_later_backup(tmp_path: Path) -> None:
    oldest, last, ahead = (
        f"shoal-{CLUSTER[:12]}-{year}0101T000000Z.backup" for year in (2019, 2020, 2999)
    )
    for name in (oldest, last, ahead):
        (tmp_path / name).touch()
    async with running_manager() as manager:
        wanted, now = request(str(tmp_path), keep=2), manager.clock.now()
        await manager.write(*set_schedule(manager.memory, wanted, manager.sealer, now).changes)
        (schedule,) = manager.memory.all_keyed(BackupSchedule)
        new = await BackupFiles(manager.kv, KEY, CLUSTER, manager.clock).save(schedule, None)
    assert set(await Directory(tmp_path).names("")) == {last, Path(new).name, ahead}


async def test_backup_succeeds_if_an_old_one_cannot_be_deleted(tmp_path: Path) -> None:
    older, locked = (f"shoal-{CLUSTER[:12]}-2020010{day}T000000Z.backup" for day in (1, 2))
    (tmp_path / older).touch()
    (tmp_path / locked).mkdir()
    async with running_manager() as manager:
        wanted, now = request(str(tmp_path), keep=1), manager.clock.now()
        await manager.write(*set_schedule(manager.memory, wanted, manager.sealer, now).changes)
        (schedule,) = manager.memory.all_keyed(BackupSchedule)
        new = await BackupFiles(manager.kv, KEY, CLUSTER, manager.clock).save(schedule, None)
    assert set(await Directory(tmp_path).names("")) == {Path(new).name, locked}


@pytest.mark.slow
async def test_file_that_a_command_asked_for_stays_seven_days(tmp_path: Path) -> None:
    clock = SimpleNamespace(now=lambda: at(0))
    async with running_manager() as manager:
        memory, wanted = manager.memory, request(str(tmp_path), "@daily", keep=1)
        backups = Backups(
            SimpleNamespace(hostname="m1"), memory, manager.kv, KEY, CLUSTER, clock, AsyncMock()
        )
        commit = Commit(manager.kv, memory, SystemIds())
        controller = ScheduledBackups(memory, commit, backups.save, clock, no_images())

        async def days_kept_after(day: int) -> list[int]:
            clock.now = lambda: at(day * 86400)
            await controller.reconcile()
            times = times_of(CLUSTER, await Directory(tmp_path).names(""))
            return [(time - at(0)).days for time in times]

        await manager.write(*set_schedule(memory, wanted, manager.sealer, at(0)).changes)
        await manager.write(*run_now(memory, at(0)).changes)
        kept = [await days_kept_after(day) for day in (0, 1, 7, 8)]
        assert kept == [[0], [0, 1], [0, 7], [8]]
        assert not memory.all_keyed(RequestedBackups)


@pytest.mark.parametrize(("slow", "backups"), [("store", 5), ("clean_up", 4)])
def test_slow_work_on_images_delays_no_backup_of_the_cluster(slow: str, backups: int) -> None:
    @virtual_test
    async def run() -> None:
        save, images, has_ended = AsyncMock(return_value="/b/one"), no_images(), asyncio.Event()
        async with (
            running_manager(clock=VirtualClock()) as manager,
            asyncio.TaskGroup() as group,
        ):
            memory, now = manager.memory, manager.clock.now

            async def work() -> None:
                if not has_ended.is_set():
                    until = now() + timedelta(hours=2)
                    identity = ImageBackup.id_for(SCHEDULED)
                    await manager.write(Create(ImageBackup(id=identity, busy_until=until)))
                    await has_ended.wait()

            getattr(images, slow).side_effect = work
            hourly = request(cron=f"{(now().minute + 30) % 60} * * * *")
            await manager.write(*set_schedule(memory, hourly, manager.sealer, now()).changes)
            group.create_task(take_backups(manager, save, images), name="backups")
            await asyncio.sleep(5 * 60)
            assert (save.await_count, backup_status(memory, now()).is_due) == (1, True)
            await asyncio.sleep(3 * 3600)
            assert (save.await_count, overdue(memory, now())) == (4, "")
            has_ended.set()
            await asyncio.sleep(60)
            assert (save.await_count, backup_status(memory, now()).is_due) == (backups, False)
            group.cancel()

    run()
