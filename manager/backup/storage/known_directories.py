"""What the store knows about the schedule's directory on the managers. Pure."""

from collections.abc import Mapping
from datetime import datetime

from manager.backup.take_over import own_backups_since
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.backups.known_directories import KnownDirectories, KnownDirectory
from shoal.model.changes import Change
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, LastBackup

_MOST_HOSTS = 16


def _since(view: View, schedule: BackupSchedule) -> datetime:
    return max(schedule.created_at, own_backups_since(view) or schedule.created_at)


def known_directories(view: View, schedule: BackupSchedule) -> Mapping[str, KnownDirectory]:
    record = view.keyed(KnownDirectories, SCHEDULED)
    return record.by_host if record and record.since == _since(view, schedule) else {}


def last_writer(view: View, schedule: BackupSchedule, now: datetime) -> str:
    """Return the host that has written the last backup to the schedule's directory, or ""."""
    last = view.keyed(LastBackup, SCHEDULED)
    if last is None or not _since(view, schedule) <= last.updated_at <= now:
        return ""
    return last.location.partition(":/")[0]


def noting_directory(
    view: View, schedule: BackupSchedule, found: Mapping[str, KnownDirectory], now: datetime
) -> tuple[Change, ...]:
    """Return the changes to store with a backup. `found` has the directory by its host."""
    if not found:
        return ()
    others = [
        item for item in known_directories(view, schedule).items() if item[0] not in found
    ]
    by_host = {**dict(others[-_MOST_HOSTS:]), **found}
    since = _since(view, schedule)
    return edit(view, KnownDirectories, SCHEDULED, now, since=since, by_host=by_host)
