"""The leader's controller for scheduled backups."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

import structlog
from msgspec.structs import replace

from manager.backup.cluster.requested_files import noting_file
from manager.backup.cluster.status import begun_backup, next_attempt_at
from manager.backup.due import next_time, seconds_until
from manager.backup.storage.known_directories import noting_directory
from manager.backup.take_over import own_backups_since
from manager.state.keyed_changes import put
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.background_loops import outcome_of
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import Clock
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.backups.known_directories import KnownDirectory
from shoal.model.changes import Change, Group, Update
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Destination, LastBackup
from shoal.model.errors import ClusterError

if TYPE_CHECKING:
    from manager.backup.images.saving import ImageBackups

_log = structlog.get_logger(__name__)

Save = Callable[[BackupSchedule, datetime | None], Awaitable[str]]
"""Takes a backup, given the schedule and `own_backups_since`; returns its location."""
Mark = Callable[[Destination], Awaitable[Mapping[str, KnownDirectory]]]
"""Marks the destination; returns its directory by this host's name, if it has one."""
_IMAGES_DELAY_SECONDS = 120.0
"""How long an upload or check of images may delay a backup."""


class _File(NamedTuple):
    """A backup that was written for this state of the schedule."""

    schedule: BackupSchedule
    record: LastBackup
    directories: Mapping[str, KnownDirectory]


class ScheduledBackups:
    """Takes scheduled backups.

    State is in the store, so a new leader catches up on missed ones.
    """

    def __init__(
        self,
        memory: Memory,
        commit: Commit,
        save: Save,
        clock: Clock,
        images: ImageBackups,
        mark: Mark | None = None,
    ) -> None:
        self._mark = mark
        self._memory = memory
        self._commit = commit
        self._save = save
        self._clock = clock
        self._images = images
        self._last: _File | None = None
        self._unstored_result: tuple[Change, ...] = ()

    async def reconcile(self) -> float | None:
        """Take a backup if one is due, and store the result.

        If the store refuses the result, only the write is retried. Repeating the backup would
        push older ones out of the retention.
        """
        await self._end_cancelled_work()
        if not self._unstored_result:
            schedule = self._memory.keyed(BackupSchedule, SCHEDULED)
            if schedule is None:
                return None
            now = self._clock.now()
            is_due = (due := next_attempt_at(self._memory, schedule, now)) <= now
            async with alongside(self._back_up_meanwhile()):
                if is_due:
                    await self._images.store()
                else:
                    is_due = await self._has_caught_up_on_images()
            if not is_due:
                return seconds_until([due], now)
            if self._memory.keyed(BackupSchedule, SCHEDULED) != schedule:
                return 0.0  # it has changed during the upload of images
            self._unstored_result = await self._attempt(schedule)
        await self._images.write_result()
        await self._commit.write([Group(self._unstored_result, "scheduled backup")])
        self._unstored_result = ()
        return 0.0

    async def _end_cancelled_work(self) -> None:
        """Clear the marks of an upload or check that a change of leader has cancelled."""
        memory = self._memory
        records: list[ImageBackup | ImageVerification] = [*memory.all_keyed(ImageBackup)]
        records += memory.all_keyed(ImageVerification)
        changes = tuple(Update(replace(r, busy_until=None)) for r in records if r.busy_until)
        with suppress(ClusterError):  # a full store must not prevent the backup
            await self._commit.write([Group(changes, "image work cancelled")])

    async def _has_caught_up_on_images(self) -> bool:
        """Retry images that have failed. Only a success is worth a backup that records it."""
        await self._images.write_result()
        return self._images.is_retry_due() and await self._images.store()

    async def _attempt(self, schedule: BackupSchedule) -> tuple[Change, ...]:
        try:
            self._last = await self._save_file(schedule)
        except ClusterError as error:
            _log.warning("scheduled backup failed", reason=str(error))
            return (Update(replace(schedule, updated_at=self._clock.now(), error=str(error))),)
        async with alongside(self._back_up_meanwhile()):
            # A retry would repeat the backup, and push older ones out of the retention.
            failure = await outcome_of(self._images.clean_up)
        if failure:
            _log.error("old images are deleted after the next backup", exc_info=failure)
        now = self._clock.now()
        due = next_time(schedule.spec.cron, now)
        return (
            Update(replace(schedule, updated_at=now, due_at=due, error="")),
            *self._noting(self._last),
            *noting_file(self._memory, self._last.record.location, now),
        )

    async def _back_up_meanwhile(self) -> None:
        """Take the backups that work on images delays. The schedule stays due until its end."""
        while True:
            await asyncio.sleep(_IMAGES_DELAY_SECONDS)
            if (schedule := self._memory.keyed(BackupSchedule, SCHEDULED)) is None:
                return
            if self._owes_file(schedule):
                try:
                    self._last = await self._save_file(schedule)
                    await self._commit.write(
                        [Group(self._noting(self._last), "scheduled backup")]
                    )
                except ClusterError as error:  # the status shows that it is overdue
                    _log.warning("scheduled backup failed", reason=str(error))

    def _owes_file(self, schedule: BackupSchedule) -> bool:
        last, now = self._last, self._clock.now()
        if last is None or last.schedule != schedule:
            return next_attempt_at(self._memory, schedule, now) <= now
        has_new_ca = begun_backup(self._memory, SCHEDULED, now).root_ca != last.record.root_ca
        return has_new_ca or next_time(schedule.spec.cron, last.record.updated_at) <= now

    async def _save_file(self, schedule: BackupSchedule) -> _File:
        record = begun_backup(self._memory, SCHEDULED, self._clock.now())
        found = await self._mark(schedule.spec.destination) if self._mark else {}
        location = await self._save(schedule, own_backups_since(self._memory))
        _log.info("backup taken", location=location)
        return _File(schedule, replace(record, location=location), found)

    def _noting(self, file: _File) -> tuple[Change, ...]:
        view, now = self._memory, self._clock.now()
        return put(view, file.record), *noting_directory(
            view, file.schedule, file.directories, now
        )
