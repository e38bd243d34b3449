"""The other files of a volume are kept exactly as long as their dump."""

from datetime import UTC, datetime, timedelta

from manager.backup.storage.repository_retention import expired
from manager.backup.volumes.other_files import with_other_files
from shoal.common.backup.restic import Snapshot
from shoal.model.volumes.retention import Retention

NOW = datetime(2026, 6, 1, tzinfo=UTC)


def snapshot(name: str, days: float, tags: dict[str, str]) -> Snapshot:
    return Snapshot(id=name, time=NOW - timedelta(days=days), tags=tags)


def test_other_files_expire_after_their_dump_or_a_day_after_it_failed() -> None:
    ages = {"of old": 900, "of kept": 800, "of failed": 2, "of running": 0.5}
    snapshots = [
        *(snapshot(name, days, {"part": "other-files"}) for name, days in ages.items()),
        snapshot("old", 900, {"kind": "dump", "other-files": "of old"}),
        snapshot("kept", 800, {"kind": "dump", "other-files": "of kept"}),
        snapshot("by a user", 900, {}),
    ]
    old = expired(snapshots, Retention(hourly=0, daily=1, weekly=0, monthly=0), NOW)
    assert [s.id for s in with_other_files(old, snapshots, NOW)] == [
        "old",
        "of old",
        "of failed",
    ]


def test_other_files_from_after_a_dump_expire_with_it() -> None:
    snapshots = [
        snapshot("old-1", 900, {"kind": "dump", "other-files": "before old"}),
        snapshot("kept-1", 800, {"kind": "dump", "other-files": "before kept"}),
        snapshot("after old", 900, {"part": "other-files", "after-dump": "old"}),
        snapshot("after kept", 800, {"part": "other-files", "after-dump": "kept"}),
    ]
    assert [s.id for s in with_other_files(snapshots[:1], snapshots, NOW)] == [
        "old-1",
        "after old",
    ]
