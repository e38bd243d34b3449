"""Divides the reading of a repository's data into a round of checks. Pure."""

import math
from collections import Counter
from collections.abc import Collection, Iterable
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from manager.backup.due import UPKEEP, next_time
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.api.volume_backups import VerificationRound
from shoal.model.backups.verification import DEFAULT_LIMIT, RepositorySizes, VerificationLimit
from shoal.model.changes import Change
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule

PARTS = (7, 14, 28, 56, 112, 224)
"""Each number divides the next, so no data is skipped when a repository grows or shrinks
during a round. restic allows at most 256 parts."""
_SAMPLED_CHECKS = 20


def parts_of(size: int, most_bytes: float) -> int:
    return next((parts for parts in PARTS if size <= parts * most_bytes), PARTS[-1])


def bytes_per_check(view: View, copies: int = 1) -> float:
    """Return the limit of one check. Each copy of a volume checks their common repository."""
    return _daily_limit(view) * _days_between_checks(view) / max(copies, 1)


def verification_round(view: View, repositories: Iterable[str]) -> VerificationRound:
    """Return the longest round. `repositories` has a name for each copy of a volume."""
    sizes, days = view.keyed(RepositorySizes, SCHEDULED), _days_between_checks(view)
    longest, daily_bytes = PARTS[0], _daily_limit(view)
    for name, copies in Counter(repositories).items():
        size = sizes.by_volume.get(name, 0) if sizes else 0
        parts = parts_of(size, bytes_per_check(view, copies))
        longest = max(longest, parts)
        daily_bytes = max(daily_bytes, int(size * copies / parts / days))
    return VerificationRound(
        days=math.ceil(longest * days), limit=_daily_limit(view), daily_bytes=daily_bytes
    )


def noting_size(
    view: View, volume: str, size: int, volumes: Collection[str], now: datetime
) -> tuple[Change, ...]:
    """Return the changes that store a size, and forget those of all but `volumes`."""
    before = view.keyed(RepositorySizes, SCHEDULED)
    sizes = {**(before.by_volume if before else {}), volume: size}
    kept = {name: size for name, size in sizes.items() if name in volumes}
    return edit(view, RepositorySizes, SCHEDULED, now, by_volume=kept)


def _daily_limit(view: View) -> int:
    record = view.keyed(VerificationLimit, SCHEDULED)
    return record.daily_bytes if record else DEFAULT_LIMIT


def _days_between_checks(view: View) -> float:
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    return _average_days(schedule.spec.cron) if schedule else 1.0


@lru_cache(maxsize=4)
def _average_days(cron: str) -> float:
    """A check follows a backup, so a weekly schedule has one a week."""
    first = last = next_time(cron, datetime(2026, 1, 1, tzinfo=UTC))
    for _ in range(_SAMPLED_CHECKS):
        last = next_time(cron, last + UPKEEP.every)
    return max(round((last - first) / timedelta(days=_SAMPLED_CHECKS), 1), 1.0)
