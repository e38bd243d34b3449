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
from shoal.common.backup.restic import ResticError
from shoal.model.backups.backup_work import BackupWork
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import Conflict

_log = structlog.get_logger(__name__)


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

    @property
    def _work(self) -> BackupWork:
        return work_of_volume(self._tools.memory, self._volume.key)

    @property
    def have_expired(self) -> bool:
        return self._work.is_unfinished and not self._work.keeps_uploads(
            self._tools.clock.now()
        )

    @property
    def are_kept_in_repository(self) -> bool:
        """Whether a prune would delete the uploads of any copy of the volume."""
        now = self._tools.clock.now()
        return any(
            work.keeps_uploads(now) and work.id.split("/")[2] == self._volume.name
            for work in self._tools.memory.all_keyed(BackupWork)
        )

    async def begin(self, repository: Repository, *, may_index: bool) -> bool:
        """Take over earlier uploads, and return whether this attempt resumes another."""
        self._repository = repository
        resumes = self._work.is_unfinished
        if resumes and may_index:
            try:
                await repository.index_uploads()
            except (ResticError, Conflict) as error:  # the backup then sends them again
                _log.warning("uploads not reused", volume=self._volume.key, reason=str(error))
        await self._tools.commit.write_decided(
            "volume backup begun", lambda: self._editing(is_unfinished=True)
        )
        return resumes

    async def note_pruned(self) -> None:
        await self._tools.update(
            BackupWork,
            self._volume.key,
            lambda work: replace(work, is_unfinished=False, interrupted_at=None),
        )

    def finishing(self, seconds: float) -> list[Change]:
        return self._editing(
            seconds=round(seconds, 1), is_unfinished=False, interrupted_at=None, lost_contacts=0
        )

    def failing(self, *, has_lost_contact: bool) -> list[Change]:
        """Count the lost contacts of a backup that advances between them."""
        has_advanced = self._repository is not None and self._repository.has_received_data
        earlier = self._work.lost_contacts
        count = 1 if has_advanced else earlier + 1 if earlier else 0
        return self._editing(lost_contacts=count if has_lost_contact else 0)

    def _editing(self, **fields: object) -> list[Change]:
        view, now = self._tools.memory, self._tools.clock.now()
        return list(edit(view, BackupWork, self._volume.key, now, **fields))
