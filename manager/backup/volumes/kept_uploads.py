"""Keeps what an interrupted backup has uploaded for its next attempt, for a limited time."""

from collections.abc import Collection, Hashable, Iterator, Sequence
from datetime import datetime

import structlog
from msgspec.structs import replace

from manager.backup.storage.repository import Repository
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.status import work_of_volume
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.common.aio.copy_watch import CopyStalled, current_copy
from shoal.common.backup.restic import ResticError
from shoal.model.backups.backup_work import BackupWork
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import Conflict, Unavailable, first_of

_log = structlog.get_logger(__name__)

_NOTHING_KEPT = {
    "is_unfinished": False,
    "interrupted_at": None,
    "furthest": 0,
    "lost_contacts": 0,
}


def work_changes(
    view: View, covered: Sequence[AppVolume], running: Collection[Hashable], now: datetime
) -> Iterator[Change]:
    """Date each interruption, whatever has caused it, and forget volumes without backups."""
    keys = {volume.key for volume in covered}
    for work in view.all_keyed(BackupWork):
        if (key := work.id.partition("/")[2]) not in keys:
            yield Delete(work)
        elif work.is_unfinished and work.interrupted_at is None and key not in running:
            yield Update(replace(work, interrupted_at=now))


class KeptUploads:
    """The `BackupWork` of one attempt."""

    def __init__(self, tools: JobTools, volume: AppVolume) -> None:
        self._tools = tools
        self._volume = volume
        self._repository: Repository | None = None
        self._has_lost_contact = False
        self._bytes_read = 0

    @property
    def _work(self) -> BackupWork:
        return work_of_volume(self._tools.memory, self._volume.key)

    @property
    def have_expired(self) -> bool:
        work, now = self._work, self._tools.clock.now()
        return work.is_unfinished and not (work.keeps_uploads(now) or self._has_got_further)

    @property
    def _has_uploaded(self) -> bool:
        return self._repository is not None and self._repository.has_received_data

    @property
    def _has_got_further(self) -> bool:
        """Whether only the link has failed, and later in the data than ever before."""
        is_further = self._bytes_read > self._work.furthest
        return self._has_lost_contact and self._has_uploaded and is_further

    @property
    def are_kept_in_repository(self) -> bool:
        """Whether a prune would delete the uploads of any copy of the volume."""
        now = self._tools.clock.now()
        return any(
            work.keeps_uploads(now) and work.id.split("/")[2] == self._volume.name
            for work in self._tools.memory.all_keyed(BackupWork)
        )

    async def begin(self, repository: Repository, *, is_tested: bool = False) -> bool:
        """Take over earlier uploads, and return whether this attempt resumes another."""
        self._repository = repository
        resumes = self._work.is_unfinished
        record = self._tools.memory.keyed(VolumeBackupRecord, self._volume.key)
        # A new index could fail a restore test, or hide what the last check has found.
        if resumes and not is_tested and not (record and record.damage):
            try:
                await repository.index_uploads()
            except (ResticError, Conflict) as error:  # the backup then sends them again
                _log.warning("uploads not reused", volume=self._volume.key, reason=str(error))
        await self._tools.commit.write_decided(
            "volume backup begun", lambda: self._editing(is_unfinished=True)
        )
        return resumes

    async def forget(self) -> None:
        """Record that no attempt has to resume, because the uploads are used or deleted."""
        await self._tools.update(
            BackupWork, self._volume.key, lambda work: replace(work, **_NOTHING_KEPT)
        )

    def finishing(self, seconds: float) -> list[Change]:
        return self._editing(seconds=round(seconds, 1), **_NOTHING_KEPT)

    def note_failure(self, error: Exception) -> None:
        """Note why the attempt has ended, and within its copy, how far it has come."""
        error = first_of(error)
        is_stall = isinstance(error, CopyStalled)
        self._has_lost_contact = isinstance(error, Unavailable) and not is_stall
        if (copy := current_copy()) is not None:
            self._bytes_read = copy.progress().done

    def failing(self) -> list[Change]:
        """Count the lost contacts of a backup that advances between them."""
        if self._has_got_further:
            now = self._tools.clock.now()
            return self._editing(lost_contacts=1, furthest=self._bytes_read, interrupted_at=now)
        earlier = self._work.lost_contacts
        if not self._has_lost_contact:
            return self._editing(lost_contacts=0)
        if self._has_uploaded:
            return self._editing(lost_contacts=1)
        return self._editing(lost_contacts=earlier + 1 if earlier else 0)

    def _editing(self, **fields: object) -> list[Change]:
        view, now = self._tools.memory, self._tools.clock.now()
        return list(edit(view, BackupWork, self._volume.key, now, **fields))
