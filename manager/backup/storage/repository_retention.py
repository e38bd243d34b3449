"""Decides which snapshots of a volume have expired. Pure.

`restic forget` groups snapshots by host and path, which change when a volume moves, and it
would let the backups of a new, empty volume push out those of a lost one with the same name.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from heapq import nlargest
from itertools import pairwise

from shoal.common.backup.restic import Snapshot
from shoal.model.cluster_backups import MANUAL
from shoal.model.requested_backups import KEPT_FOR
from shoal.model.volumes.retention import Retention
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE, DOUBT

HISTORY_TAGS = ("instance", "kind", "app", "copy", "reason")
"""Snapshots that agree in these tags form one history, which is thinned by itself.

Those with a doubt form another, so that they displace no good backup.
"""
REQUESTED = {"requested": "true"}
"""The tag of a backup that a command asked for, such as `shoal backup now`."""
_DELIBERATE = {"trigger": MANUAL, "reason": BEFORE_RESTORE, **REQUESTED}
_KEPT_BEFORE_SHRINKING = 3
_CLOCK_SKEW = timedelta(hours=1)


def expired(
    snapshots: Iterable[Snapshot], retention: Retention, now: datetime
) -> list[Snapshot]:
    """Return the snapshots to delete; never the last good one of a history.

    Snapshots without Shoal's tags, and those from the future, are kept and displace no others.

    The last snapshot may be all that is left of a lost volume.
    """
    histories: dict[tuple[object, ...], list[Snapshot]] = defaultdict(list)
    for snapshot in sorted(snapshots, key=lambda snapshot: snapshot.time, reverse=True):
        key = tuple(snapshot.tags.get(tag, "") for tag in HISTORY_TAGS)
        if any(key) and snapshot.time <= now + _CLOCK_SKEW:
            histories[*key, DOUBT in snapshot.tags].append(snapshot)
    newest = max((history[0].time for history in histories.values()), default=now)
    found: list[Snapshot] = []
    for history in histories.values():
        is_over = newest - history[0].time > _span(retention)
        kept = (
            set()
            if is_over
            else {*_retained(history, retention), *_before_shrinking(history, retention)}
        )
        found += (snapshot for snapshot in history[1:] if snapshot.id not in kept)
        if is_over and any(_supersedes(other[0], history[0]) for other in histories.values()):
            found.append(history[0])
    return [snapshot for snapshot in found if not _is_still_wanted(snapshot, now)]


def _supersedes(good: Snapshot, doubted: Snapshot) -> bool:
    """Whether a doubted snapshot was followed by a good one of its volume, of either kind."""
    tags = (tag for tag in HISTORY_TAGS if tag != "kind")
    is_better = DOUBT in doubted.tags and DOUBT not in good.tags and good.time > doubted.time
    return is_better and all(good.tags.get(tag) == doubted.tags.get(tag) for tag in tags)


def _is_still_wanted(snapshot: Snapshot, now: datetime) -> bool:
    """Whether it was recently made by hand or before a restore, so somebody counts on it."""
    is_deliberate = any(snapshot.tags.get(tag) == value for tag, value in _DELIBERATE.items())
    return is_deliberate and now - snapshot.time <= KEPT_FOR


def _retained(history: Sequence[Snapshot], retention: Retention) -> Iterator[str]:
    """Yield the IDs of the snapshots to keep, given the newest first."""
    if retention.hourly:  # a schedule may be more frequent than hourly
        recent = history[0].time - timedelta(hours=1)
        yield from (snapshot.id for snapshot in history if snapshot.time > recent)
    periods: tuple[tuple[int, Callable[[datetime], object]], ...] = (
        (retention.hourly, lambda time: (time.date(), time.hour)),
        (retention.daily, lambda time: time.date()),
        (retention.weekly, lambda time: time.isocalendar()[:2]),
        (retention.monthly, lambda time: (time.year, time.month)),
    )
    for count, period_of in periods:
        last: dict[object, str] = {}
        for snapshot in history:
            last.setdefault(period_of(snapshot.time.astimezone(UTC)), snapshot.id)
        yield from list(last.values())[:count]


def has_shrunk(before: int, after: int) -> bool:
    """Whether a volume of these sizes has lost more than half of its data."""
    return 2 * after < before


def _before_shrinking(history: Sequence[Snapshot], retention: Retention) -> list[str]:
    """Return the largest snapshots after which the volume lost more than half of its data.

    The volume may have been emptied by mistake.
    """
    since = history[0].time - _span(retention)
    found = [
        (before.size, before.id)
        for after, before in pairwise(history)
        if before.size and after.size is not None and has_shrunk(before.size, after.size)
        if before.time > since
    ]
    return [snapshot_id for _, snapshot_id in nlargest(_KEPT_BEFORE_SHRINKING, found)]


def _span(retention: Retention) -> timedelta:
    """Return how far back the retention reaches if no backup is missed."""
    days = max(retention.daily, 7 * retention.weekly, 31 * retention.monthly)
    return max(timedelta(hours=retention.hourly), timedelta(days=days))
