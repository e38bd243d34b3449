"""Requests restore tests, chooses the one that runs next, and stores its result."""

from collections.abc import Iterator, Sequence
from datetime import datetime

import structlog
from msgspec.structs import replace

from manager.backup import earlier_apps
from manager.backup.storage.repository import RepositoryDamaged
from manager.backup.take_over import paused_place
from manager.backup.volumes.catalog import newest_backup
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.job_tools import MAX_MESSAGE, JobTools, failure_text
from manager.backup.volumes.restore_test_state import (
    images_of,
    is_test_requested,
    is_turned_off,
    next_test_at,
    writers_of,
)
from manager.backup.volumes.selection import scheduled_volumes
from manager.backup.volumes.status import last_backup
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.common.aio.copy_watch import begin_counting
from shoal.common.clock import monotonic
from shoal.model.api.volume_backups import RestoreTestRequest
from shoal.model.apps.versions import short_name
from shoal.model.backups.restore_tests import RestoreTestRecord
from shoal.model.backups.volume_backups import FinishedBackup
from shoal.model.backups.volume_jobs import Tested
from shoal.model.changes import Change, Group
from shoal.model.errors import first_of
from shoal.model.volumes.copy_progress import CopyKind

_log = structlog.get_logger(__name__)

_GONE = Tested(failure="the storage no longer has a backup of the volume")


def request_tests(view: View, app: str, request: RestoreTestRequest, now: datetime) -> Group:
    """Make the tests of an app's volumes due; the status says why the others have none."""
    volumes = scheduled_volumes(view, app, request.volumes, "no backup to test")
    testable = list(_testable(view, volumes))
    earlier_apps.check_times(view, app, (last.at for _, last in testable), "test")
    changes = (
        put(view, replace(_record(view, volume, now), requested_at=now))
        for volume, _ in testable
    )
    return Group(tuple(changes), "restore test requested")


def _testable(
    view: View, volumes: Sequence[AppVolume]
) -> Iterator[tuple[AppVolume, FinishedBackup]]:
    for volume in volumes:
        if (last := last_backup(view, volume)) is not None and not is_turned_off(view, volume):
            yield volume, last


def _record(view: View, volume: AppVolume, now: datetime) -> RestoreTestRecord:
    new = RestoreTestRecord(
        id=RestoreTestRecord.id_for(volume.key), created_at=now, app=volume.app
    )
    return view.keyed(RestoreTestRecord, volume.key) or new


class RestoreTests:
    """The restore tests of one leader."""

    def __init__(self, tools: JobTools) -> None:
        self._tools = tools
        self._view = tools.memory
        self._noticed: dict[tuple[str, str, tuple[str, ...]], datetime] = {}

    def due(self, volumes: Sequence[AppVolume], now: datetime) -> list[AppVolume]:
        """Return the volumes to test: the requested ones, and then the longest due."""
        view, noticed = self._view, {}
        is_paused = paused_place(view) is not None
        order: dict[AppVolume, tuple[bool, datetime]] = {}
        for volume, last in _testable(view, volumes):
            key = volume.key, last.storage, images_of(view, volume)
            noticed[key] = min(self._noticed.get(key, now), now)
            at = next_test_at(view, volume, last, noticed[key], now)
            if is_test_requested(view, volume):
                order[volume] = False, at
            elif at <= now and not is_paused and not is_lost(view.node(volume.node_id)):
                order[volume] = True, at
        self._noticed = noticed
        return sorted(order, key=order.__getitem__)

    async def run(self, volume: AppVolume) -> None:
        """Test the newest backup. A cancelled test stores nothing, and so stays due."""
        view, clock = self._view, self._tools.clock
        if (last := last_backup(view, volume)) is None:
            return
        begun, images = _record(view, volume, clock.now()), images_of(view, volume)
        began = monotonic()
        tested = await self._attempt(volume, last)
        seconds = round(monotonic() - began, 1)
        # The messages may quote rows of the database, so the log does not get them.
        failed, untested = bool(tested.failure), bool(tested.obstacle)
        _log.info("restore test ended", volume=volume.key, failed=failed, untested=untested)

        def decide() -> list[Change]:
            now = clock.now()
            record = _record(view, volume, now)
            if record.storage != last.storage:
                record = replace(record, failure="", passed_at=None, seconds=0.0, checked="")
            if record.requested_at == begun.requested_at:  # a later one is still to be served
                record = replace(record, requested_at=None)
            record = replace(record, ended_at=now, storage=last.storage, images=images)
            record = replace(record, obstacle=tested.obstacle[:MAX_MESSAGE])
            record = replace(record, ran_out_of_room=tested.ran_out_of_room)
            if not untested:
                failure = tested.failure[:MAX_MESSAGE]
                record = replace(record, failure=failure, backup_at=last.at)
            if not untested and not failed:
                checked = tested.checked[:MAX_MESSAGE]
                record = replace(record, passed_at=now, seconds=seconds, checked=checked)
            return [put(view, record)]

        await self._tools.commit.write_decided("restore test ended", decide)

    async def _attempt(self, volume: AppVolume, last: FinishedBackup) -> Tested:
        if is_lost(self._view.node(volume.node_id)):
            return Tested(obstacle=f"its node {volume.hostname} is down")
        try:
            async with self._tools.copies.running(
                CopyKind.RESTORE_TEST, app=volume.app, volume=volume.volume
            ):
                return await self._test(volume, last)
        except Exception as error:  # noqa: BLE001 - stored, and the other volumes go on
            if isinstance(first_of(error), RepositoryDamaged):
                return Tested(failure=failure_text(error))
            return Tested(obstacle=failure_text(error))  # this says nothing about the data

    async def _test(self, volume: AppVolume, last: FinishedBackup) -> Tested:
        async with self._tools.storages.open(None) as repositories:
            if volume.name not in await repositories.volumes():
                return _GONE
            repository = await repositories.open(volume.name)
            snapshots = {snapshot.id: snapshot for snapshot in await repository.snapshots()}
            if (newest := newest_backup(volume, snapshots.values())) is None:
                return _GONE
            begin_counting(newest.size or last.size)
            return await self._tools.node_jobs.test_restore(
                volume.node_id,
                volume.volume,
                repository,
                replace(snapshots[newest.snapshot], size=newest.size or last.size),
                [short_name(service.spec) for service in writers_of(self._view, volume)],
            )
