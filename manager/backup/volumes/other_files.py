"""Decides when the snapshot of the other files beside a dump expires. Pure."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from shoal.common.backup.restic import Snapshot
from shoal.model.volumes.snapshot_content import OTHER_FILES, PART

_LONGEST_BACKUP = timedelta(hours=25)


def with_other_files(
    expired: Sequence[Snapshot], snapshots: Sequence[Snapshot], now: datetime
) -> list[Snapshot]:
    """Return the expired snapshots, and after them the other files that no dump needs.

    Those that no dump names are kept as long as their dump may still be running.
    """
    gone = {snapshot.id for snapshot in expired}
    named = {s.tags[OTHER_FILES] for s in snapshots if OTHER_FILES in s.tags}
    needed = {s.tags.get(OTHER_FILES) for s in snapshots if s.id not in gone}
    unneeded = (
        snapshot
        for snapshot in snapshots
        if snapshot.tags.get(PART) == OTHER_FILES and snapshot.id not in needed
        if snapshot.id in named or now - snapshot.time > _LONGEST_BACKUP
    )
    return [*expired, *unneeded]
