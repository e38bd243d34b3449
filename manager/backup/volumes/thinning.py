"""Decides after which backups the leader applies the retention to a volume's repository.

Listing the snapshots costs as much as the backup of a small volume, and deleting one frees no
space until the repository is pruned. So the expired snapshots of several backups go together.
"""

from datetime import datetime

from manager.backup.due import THINNING, due_at
from manager.backup.volumes.status import Schedule
from shoal.model.api.repositories import Retention

MOST_UNTHINNED = 24
"""So many backups may follow a thinning without another."""


class Thinning:
    """One volume's last thinning by this leader. Without one, it is due."""

    def __init__(self) -> None:
        self._at: datetime | None = None
        self._applied: tuple[str, Retention] | None = None
        self._backups = 0

    def count_backup(self) -> None:
        self._backups += 1

    def is_due(self, schedule: Schedule, now: datetime) -> bool:
        return (
            self._applied != _rules(schedule)
            or self._backups > MOST_UNTHINNED
            or due_at(THINNING, self._at, now) <= now
        )

    def require(self) -> None:
        """Make it due until one has succeeded."""
        self._at = None

    def succeed(self, schedule: Schedule, now: datetime) -> None:
        self._at = now
        self._applied = _rules(schedule)
        self._backups = 0


def _rules(schedule: Schedule) -> tuple[str, Retention]:
    return schedule.storage, schedule.volumes.retention
