"""Decides after which backups the leader applies the retention to a volume's repository.

Listing the snapshots costs as much as the backup of a small volume, and deleting one frees no
space until the repository is pruned. So the expired snapshots of several backups go together,
as long as that keeps the same ones as a thinning after each backup.
"""

from collections.abc import Iterable
from datetime import datetime

from manager.backup.due import THINNING, due_at
from manager.backup.storage.repository_retention import has_shrunk
from manager.backup.volumes.status import Schedule
from shoal.common.backup.restic import Snapshot
from shoal.model.volumes.retention import Retention

MOST_UNTHINNED = 24
"""So many backups may follow a thinning without another."""


class Thinning:
    """One volume's last thinning by this leader. Without one, it is due."""

    def __init__(self) -> None:
        self._at: datetime | None = None
        self._applied: tuple[str, Retention] | None = None
        self._backups = 0
        self._largest = 0

    def count_backup(self, size: int) -> None:
        self._backups += 1
        self._note_size(size)

    def _note_size(self, size: int) -> None:
        """Retention compares the sizes of neighbours, and each thinning changes those."""
        if has_shrunk(self._largest, size):
            self.require()
        self._largest = max(self._largest, size)

    def is_due(self, schedule: Schedule, now: datetime) -> bool:
        return (
            self._applied != _rules(schedule)
            or self._backups > MOST_UNTHINNED
            or due_at(THINNING, self._at, now) <= now
        )

    def require(self) -> None:
        """Make it due until one has succeeded."""
        self._at = None

    def succeed(self, schedule: Schedule, listed: Iterable[Snapshot], now: datetime) -> None:
        """Note a thinning of the `listed` snapshots, the oldest first."""
        self._at = now
        self._applied = _rules(schedule)
        self._backups = self._largest = 0
        for snapshot in listed:
            if snapshot.size is not None:
                self._note_size(snapshot.size)


def _rules(schedule: Schedule) -> tuple[str, Retention]:
    return schedule.storage, schedule.volumes.retention
