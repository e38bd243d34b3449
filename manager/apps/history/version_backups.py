"""Keeps the backups from before an app's rollouts, and chooses one for a rollback. Pure."""

from datetime import datetime, timedelta
from zlib import crc32

from manager.apps.history.releases import History
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.apps.backup_or_restore import DataWork, Stage, VersionBackup, VersionBackups
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.changes import Change
from shoal.model.defaults import image_of

KEPT_BACKUPS = 30
RETRY_TIME = timedelta(hours=12)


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


def present_data(view: View, history: History, coming: AppVersion) -> VersionBackup:
    """Return a backup without snapshots. A partly updated app has the newer release's data."""
    last = history.last_release_change()
    version = history.current or last
    failed = 0 if last.state is VersionState.DEPLOYED else last.number
    if (work := view.keyed(DataWork, history.app)) and work.stage is not Stage.PASSED:
        failed = work.backup.failed  # the last rollout has written no service
    return VersionBackup(
        of=version.number,
        before=coming.number,
        own_images=_images(version),
        images=_images(coming),
        release=history.release(version),
        failed=failed,
    )


def _images(version: AppVersion) -> int:
    return crc32(" ".join(sorted(map(image_of, version.services.values()))).encode())


def backups_of(
    view: View, history: History, version: AppVersion, now: datetime
) -> list[VersionBackup]:
    """Return the backups of a version's release and images, with a rollback's default first.

    That is the newest one, or that of the first attempt if an update was retried soon. Data
    that a rollback has replaced under this very release is the last choice.
    """
    kept, release = kept_backups(view, history.app, now)[::-1], history.release(version)

    def was_rejected(backup: VersionBackup) -> bool:
        rollback = history.numbered(backup.before) if backup.is_replaced else None
        return rollback is not None and history.release(rollback) == release

    fitting = (b for b in kept if (b.release, b.own_images) == (release, _images(version)))
    if not (own := sorted(fitting, key=was_rejected)):
        return []
    default = newest = own[0]
    for earlier in kept[kept.index(newest) :]:
        is_recent = newest.taken_at - earlier.taken_at < RETRY_TIME
        if earlier.is_replaced or earlier.images != newest.images or not is_recent:
            break
        default = earlier if earlier in own else default
    return sorted(own, key=lambda backup: backup != default)
