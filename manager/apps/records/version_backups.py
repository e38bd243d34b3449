"""Keeps the backups from before an app's rollouts, and chooses one for a rollback. Pure."""

from datetime import datetime

from manager.apps.records.history import History
from manager.store.keyed_changes import edit
from manager.view import View
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.changes import Change
from shoal.model.data_work import DataWork, Stage, VersionBackup, VersionBackups

KEPT_BACKUPS = 30


def kept_backups(view: View, app: str, now: datetime) -> list[VersionBackup]:
    record = view.keyed(VersionBackups, app)
    return [backup for backup in (record.backups if record else ()) if now < backup.kept_until]


def keeping(view: View, app: str, backup: VersionBackup, now: datetime) -> tuple[Change, ...]:
    """Return the change that adds a backup. Of too many, that of a retry goes first."""
    if not backup.snapshots:
        return ()
    kept = kept_backups(view, app, now)
    if len(kept) >= KEPT_BACKUPS:
        kept.remove(next((b for b in kept[1:] if b.failed and not b.is_replaced), kept[0]))
    return edit(view, VersionBackups, app, now, backups=(*kept, backup))


def present_data(view: View, history: History, before: int) -> VersionBackup:
    """Return a backup without snapshots. A partly updated app has the newer release's data."""
    last = history.last_release_change()
    version = history.current or last
    failed = 0 if last.state is VersionState.DEPLOYED else last.number
    if (work := view.keyed(DataWork, history.app)) and work.stage is not Stage.PASSED:
        failed = work.backup.failed  # the last rollout has written no service
    return VersionBackup(
        of=version.number, before=before, release=history.release(version), failed=failed
    )


def backups_of(
    view: View, history: History, version: AppVersion, now: datetime
) -> list[VersionBackup]:
    """Return the backups of a version's release, with the default for a rollback first.

    That is the oldest one since data was last replaced. A later one was taken after another
    release had run on the data, as before the retry of a failed update.
    """
    found, replacements = [], 0
    for backup in kept_backups(view, history.app, now):
        if backup.release == history.release(version):
            found.append((replacements, backup))
        replacements += backup.is_replaced
    return [backup for _, backup in sorted(found, key=lambda pair: -pair[0])]
