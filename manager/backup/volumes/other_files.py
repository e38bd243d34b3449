"""Decides when the snapshot of the other files beside a dump expires. Pure."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from shoal.common.backup.restic import Snapshot
from shoal.model.volumes.snapshot_content import AFTER_DUMP, OTHER_FILES, PART

_LONGEST_BACKUP = timedelta(hours=25)


def with_other_files(
    expired: Sequence[Snapshot], snapshots: Sequence[Snapshot], now: datetime
) -> list[Snapshot]:
    """Return the expired snapshots, and after them the other files that no dump needs.

    Those that no dump names are kept as long as their dump may still be running.
    """
    gone = {snapshot.id for snapshot in expired}
    repeated = [snapshot for snapshot in snapshots if snapshot.tags.get(AFTER_DUMP)]
    named = {s.tags[OTHER_FILES] for s in snapshots if OTHER_FILES in s.tags}
    needed = {s.tags.get(OTHER_FILES) for s in snapshots if s.id not in gone}
    for dump in (s for s in snapshots if OTHER_FILES in s.tags):
        later = {s.id for s in repeated if dump.id.startswith(s.tags[AFTER_DUMP])}
        named |= later
        needed |= set() if dump.id in gone else later
    unneeded = (
        snapshot
        for snapshot in snapshots
        if snapshot.tags.get(PART) == OTHER_FILES and snapshot.id not in needed
        if snapshot.id in named or now - snapshot.time > _LONGEST_BACKUP
    )
    return [*expired, *unneeded]
