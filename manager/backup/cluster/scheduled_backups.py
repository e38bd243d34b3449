"""The leader's controller for scheduled backups."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Protocol

import structlog
from msgspec.structs import replace

from manager.backup.cluster.requested_files import noting_file
from manager.backup.cluster.status import begun_backup, due_at
from manager.backup.take_over import own_backups_since, paused_place
from manager.orchestration.orchestrator.cron_jobs import next_run
from manager.store.commit import Commit
from manager.store.keyed_changes import put
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.backup import SCHEDULED, BackupSchedule
from shoal.model.changes import Change, Group, Update
from shoal.model.errors import ClusterError
from shoal.model.image_backups import ImageBackup
from shoal.model.image_verification import ImageVerification

_log = structlog.get_logger(__name__)

RETRY = timedelta(minutes=1)
_LONGEST_SLEEP = 60.0
"""Maximum sleep, since the wall clock may change meanwhile."""

Save = Callable[[BackupSchedule, datetime | None], Awaitable[str]]
"""Takes a backup, given the schedule and `own_backups_since`; returns its location."""
Verify = Callable[[], Awaitable[bool]]
"""Verifies the images' repository when that is due; returns whether it is intact."""


class Images(Protocol):
    """Keeps the images that no registry has at the schedule's destination."""

    async def store(self) -> bool:
        """Store the missing ones; return whether that has worked. Errors are recorded."""
        ...

    async def write_result(self) -> None:
        """Write the record of the last `store`, if the cluster's store has refused it."""
        ...

    def seconds_until_retry(self) -> float | None:
        """Return when a failed `store` is repeated; None if it has not failed."""
        ...

    async def expire(self) -> None:
        """Delete the images that no kept backup needs."""
        ...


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
        images: Images | None = None,
        verify_images: Verify | None = None,
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._save = save
        self._clock = clock
        self._images = images
        self._verify_images = verify_images
        self._unstored_result: tuple[Change, ...] = ()

    async def reconcile(self) -> float | None:
        """Take a backup if one is due, and store the result.

        If the store refuses the result, only the write is retried. Repeating the backup would
        push older ones out of the retention.
        """
        await self._end_cancelled_work()
        if not self._unstored_result:
            schedule = self._memory.keyed(BackupSchedule, SCHEDULED)
            if schedule is None or paused_place(self._memory) is not None:
                return None
            if (seconds := self._seconds_left(schedule)) <= 0:
                if self._images is not None:
                    await self._images.store()
            elif not await self._has_caught_up_on_images():
                return min(seconds, _LONGEST_SLEEP)
            if self._memory.keyed(BackupSchedule, SCHEDULED) != schedule:
                return 0.0  # it has changed during the upload of images
            self._unstored_result = await self._attempt(schedule)
        if self._images is not None:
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
        if self._images is None:
            return False
        await self._images.write_result()
        seconds = self._images.seconds_until_retry()
        return seconds is not None and seconds <= 0 and await self._images.store()

    def _seconds_left(self, schedule: BackupSchedule) -> float:
        now, due = self._clock.now(), due_at(self._memory, schedule)
        if schedule.updated_at > now + RETRY:  # the clock was set back
            return 0
        if schedule.error:
            due = min(schedule.updated_at + RETRY, _next(schedule, schedule.updated_at))
        return (due - now).total_seconds()

    async def _attempt(self, schedule: BackupSchedule) -> tuple[Change, ...]:
        record = begun_backup(self._memory, SCHEDULED, self._clock.now())
        try:
            location = await self._save(schedule, own_backups_since(self._memory))
        except ClusterError as error:
            _log.warning("scheduled backup failed", reason=str(error))
            return (Update(replace(schedule, updated_at=self._clock.now(), error=str(error))),)
        _log.info("backup taken", location=location)
        is_intact = self._verify_images is None or await self._verify_images()
        if self._images is not None and is_intact:  # else an old image may be the only good one
            await self._images.expire()
        now = self._clock.now()
        return (
            Update(replace(schedule, updated_at=now, due_at=_next(schedule, now), error="")),
            put(self._memory, replace(record, location=location)),
            *noting_file(self._memory, location, now),
        )


def _next(schedule: BackupSchedule, after: datetime) -> datetime:
    """Return the next scheduled backup time; valid schedules always have one."""
    return next_run(schedule.spec.cron, after) or after + timedelta(days=365)
