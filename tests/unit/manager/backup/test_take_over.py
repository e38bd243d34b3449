"""A cluster that was created from a backup leaves the old one's place alone."""

import argparse
import asyncio
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace

from manager.api.backups import volume_backups
from manager.api.backups.cluster import BackupHandlers
from manager.backup.cluster.backups import Backups
from manager.backup.cluster.scheduled_backups import ScheduledBackups
from manager.backup.cluster.status import backup_status
from manager.backup.settings.schedule import set_schedule, taking_over
from manager.backup.volume_restore.restore_requests import restore_status
from manager.backup.volumes.status import backup_status as volume_status
from manager.daemon.controller_table import CONTROLLERS
from manager.store.commit import Commit
from shoal.cli.backup.volume_status import check_volumes
from shoal.cli.cluster import take_over
from shoal.common.backup.directory import Directory
from shoal.common.backup.file_names import file_name
from shoal.common.random_values import SystemIds
from shoal.model.api.schedule_changes import ScheduleChange
from shoal.model.api.volume_backups import BackupSource, RestoreTestRequest
from shoal.model.backups.take_over import PENDING, TAKE_OVER_COMMAND, PendingTakeOver
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Create, Update
from shoal.model.cluster_backups import SCHEDULED, Destination, LastBackup
from shoal.model.errors import FailedPrecondition
from tests.builders import at
from tests.unit.manager.api.manager_api import CLUSTER, running_manager
from tests.unit.manager.backup.backed_up_apps import (
    CREDENTIALS,
    HOUR,
    NODES,
    app_with,
    simulated,
)
from tests.unit.manager.backup.test_schedule_of_backups import KEY, no_images, request


def pause(now, taken_at=None) -> Create:
    identity = PendingTakeOver.id_for(PENDING)
    return Create(PendingTakeOver(id=identity, created_at=now, backup_taken_at=taken_at or now))


class Recreated:
    """The real handlers, as a client, in a cluster whose volume `shop_data` is empty."""

    def __init__(self, apps) -> None:
        self.apps, self.handlers = apps, BackupHandlers(apps.manager.backend)
        self.repository = apps.storage.repositories["shop_data"]
        self.files = {"/backups": [apps.now()]}
        apps.manager.env.backups.times_at = self._times_at

    @classmethod
    async def of(cls, apps) -> Recreated:
        await apps.deploy(app_with("data"))
        apps.write(shop_data="old")
        await apps.schedule()
        await asyncio.sleep(1)
        await apps.manager.write(pause(apps.now()))
        apps.write(shop_data="")
        apps.disks.created_at[apps.home("shop_data"), "shop_data"] = apps.now()
        return cls(apps)

    async def _times_at(self, source):
        return self.files.get(source.destination.location, [])

    async def get(self, *_):
        return await self.apps.call(self.handlers.take_over_status)

    async def send(self, *_, query=()):
        await self.apps.call(self.handlers.end_pause, confirmed=[value for _, value in query])

    async def described(self) -> list[str]:
        return take_over.describe_paused(await self.get())

    async def point_at(self, location: str) -> None:
        change = ScheduleChange(
            cron="@hourly", destination=Destination(location=location), credentials=CREDENTIALS
        )
        await self.apps.call(self.handlers.change_schedule, change)

    async def restore(self, **fields):
        with patch.object(volume_backups, "NodeVolumes", lambda _: self.apps.disks):
            return await self.apps.restore(**fields)

    @property
    def is_paused(self) -> bool:
        return bool(backup_status(self.apps.memory, self.apps.now()).paused)


@simulated
async def test_pause_is_one_problem_and_backups_continue_after_it(apps) -> None:
    cluster = await Recreated.of(apps)
    assert not (await cluster.restore()).error
    await asyncio.sleep(5 * HOUR)
    assert (cluster.repository.contents, apps.disks.tests) == (["old"], [])
    assert apps.states() == {"shop_data": "paused"}
    (problem,) = (p for p in apps.problems().values() if p.id != "managers")
    assert problem.actions[0].command == TAKE_OVER_COMMAND
    assert "/backups" not in problem.reason  # viewers see it
    with pytest.raises(FailedPrecondition, match=TAKE_OVER_COMMAND) as refusal:
        check_volumes(volume_status(apps.memory, apps.now()).volumes)
    assert "--fresh" not in str(refusal.value)
    apps.write(shop_data="new")
    for _ in range(2):
        await take_over.take_over(cluster)
    assert apps.problems().keys() <= {"managers"}
    await apps.settle()
    assert (cluster.repository.contents, apps.states()) == (["old", "new"], {"shop_data": "ok"})
    assert await cluster.described() == []


async def long_after_its_new_ca(apps) -> Recreated:
    cluster, identity = await Recreated.of(apps), LastBackup.id_for(SCHEDULED)
    await apps.manager.write(Create(LastBackup(id=identity, root_ca="the old cluster's")))
    await asyncio.sleep(HOUR)
    return cluster


@simulated
async def test_first_backup_after_the_take_over_is_not_overdue(apps) -> None:
    await take_over.take_over(await long_after_its_new_ca(apps))
    status = backup_status(apps.memory, apps.now())
    assert (status.is_due, status.overdue) == (True, "")


@simulated
async def test_first_backup_to_another_place_is_not_overdue(apps) -> None:
    await (await long_after_its_new_ca(apps)).point_at("/elsewhere")
    status = backup_status(apps.memory, apps.now())
    assert (status.is_due, status.overdue) == (True, "")


@simulated
async def test_restored_backup_counts_although_the_store_is_older(apps) -> None:
    cluster = await Recreated.of(apps)
    (record,) = apps.memory.all_keyed(VolumeBackupRecord)
    await apps.manager.write(Update(replace(record, last=None, ended_at=None, origin=None)))
    restore = await cluster.restore()
    assert restore_status(restore).has_replaced_data
    (volume,) = volume_status(apps.memory, apps.now()).volumes
    assert volume.last_at == restore.volumes[0].taken_at
    await apps.call(apps.handlers.test_restore, RestoreTestRequest())
    await asyncio.sleep(60)
    assert apps.disks.tests


@simulated
async def test_volume_that_was_not_restored_does_not_become_the_newest_backup(apps) -> None:
    cluster = await Recreated.of(apps)
    await apps.deploy(app_with("data", "more"))
    home = apps.home("shop_data")
    (record,) = (r for r in apps.memory.all_keyed(VolumeBackupRecord) if r.origin)
    other = next(node for node in NODES.values() if node != home)
    await apps.manager.write(
        Update(replace(record, origin=replace(record.origin, node_id=other)))
    )
    await take_over.take_over(cluster)
    await apps.settle()
    assert cluster.repository.contents == ["old"]
    assert apps.states() == {"shop_data": "paused", "shop_more": "ok"}


@simulated
async def test_commands_that_would_write_name_the_ways_on(apps) -> None:
    cluster = await Recreated.of(apps)
    for command in (lambda: apps.call(cluster.handlers.run_now), apps.back_up):
        with pytest.raises(FailedPrecondition, match=f"{TAKE_OVER_COMMAND}.*--to PLACE"):
            await command()
    await apps.call(apps.handlers.test_restore, RestoreTestRequest())
    await asyncio.sleep(60)
    assert apps.disks.tests == ["old"]


@simulated
async def test_restore_that_could_not_save_the_present_data_changes_nothing(apps) -> None:
    cluster = await Recreated.of(apps)
    apps.write(shop_data="newer")
    with pytest.raises(FailedPrecondition, match=r"shop_data.*take-over.*--no-backup"):
        await cluster.restore()
    assert apps.content("shop_data") == "newer"
    await cluster.restore(skip_backup=True)
    assert apps.content("shop_data") == "old"


@simulated
async def test_only_a_place_without_the_clusters_backups_ends_their_pause(apps) -> None:
    cluster = await Recreated.of(apps)
    cluster.files = {"/same-by-a-link": [apps.now()]}  # and /backups is not mounted
    for place in ("/backups/", "/same-by-a-link", "/backups"):
        await apps.call(cluster.handlers.remove_schedule)
        assert not cluster.is_paused
        await cluster.point_at(place)
        assert cluster.is_paused
    await cluster.point_at("/own")
    cluster.files["/own"] = [apps.now()]
    await cluster.point_at("/own")
    assert not cluster.is_paused
    assert "take-over" in apps.problems()
    assert "warning" not in " ".join(await cluster.described())
    await cluster.point_at("/backups")
    assert cluster.is_paused


@simulated
async def test_command_asks_again_about_a_backup_that_came_during_its_question(apps) -> None:
    cluster, questions = await Recreated.of(apps), []

    async def answer(lines, _question) -> None:
        questions.append("\n".join(lines))
        if len(questions) > 1:
            raise FailedPrecondition("cancelled")
        cluster.files["/backups"].append(apps.now() + timedelta(minutes=1))

    with (
        patch.multiple(take_over, has_terminal=lambda: True, confirm=answer),
        pytest.raises(FailedPrecondition, match="cancelled"),
    ):
        await take_over.run(cluster, argparse.Namespace(yes=False))
    assert ["newer than the restored" in text for text in questions] == [False, True]
    assert cluster.is_paused


@simulated
async def test_command_warns_of_newer_backups_and_needs_confirmation(apps) -> None:
    cluster = await Recreated.of(apps)
    assert await cluster.described() == ["Paused: backups to /backups"]
    cluster.files["/backups"].append(apps.now() + timedelta(hours=1))
    assert "old cluster was running" in (await cluster.described())[-1]
    with (
        patch.object(take_over, "has_terminal", lambda: False),
        pytest.raises(FailedPrecondition, match="--yes"),
    ):
        await take_over.run(cluster, argparse.Namespace(yes=False))
    assert cluster.is_paused
    for _ in range(2):
        assert await take_over.run(cluster, argparse.Namespace(yes=True)) == 0
    assert not cluster.is_paused


async def test_storage_refuses_writes_until_the_take_over_and_keeps_later_files(
    tmp_path: Path,
) -> None:
    later = {file_name(CLUSTER, at(seconds)) for seconds in (60, 120)}
    for name in later:
        (tmp_path / name).touch()
    async with running_manager() as manager:
        memory, clock, wanted = manager.memory, manager.clock, request(str(tmp_path), keep=1)
        config = SimpleNamespace(state=str(tmp_path / "state"), hostname="m1")
        backups = Backups(config, memory, manager.kv, KEY, CLUSTER, clock, AsyncMock())
        commit = Commit(manager.kv, memory, SystemIds())
        controller = ScheduledBackups(memory, commit, backups.save, clock, no_images())
        group = set_schedule(memory, wanted, manager.sealer, at(0))
        await manager.write(*group.changes, pause(at(30), at(0)))
        assert next(row for row in CONTROLLERS if row.name == "backups").pauses(memory)
        status = backup_status(memory, clock.now())
        assert (status.overdue, status.is_due, status.error) == ("", False, "")
        source = BackupSource(destination=wanted.spec.destination, credentials=CREDENTIALS)
        assert await backups.times_at(source) == [at(60), at(120)]
        with pytest.raises(FailedPrecondition, match=TAKE_OVER_COMMAND):
            await backups.save(group.changes[0].object, None)
        async with backups.open_volumes(source, "") as repositories:
            with pytest.raises(FailedPrecondition, match=TAKE_OVER_COMMAND):
                await repositories.mark()
        assert set(await Directory(tmp_path).names("")) == later
        await manager.write(*taking_over(memory, clock.now()).changes)
        await controller.reconcile()
    assert set(await Directory(tmp_path).names("")) > later
