"""Finds the data of apps that no backup saves, and that its owner has not left out. Pure."""

from collections.abc import Iterator

from manager.state.view import View, is_review_app
from shoal.model.api.volume_backups import BackupState, VolumeBackupStatus
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.formats.wording import first_names
from shoal.model.shoal_labels import BACKUP_EXCLUDE

_NAMED = 10


def gaps(view: View, status: VolumeBackupStatus) -> Iterator[str]:
    """Yield a sentence with advice for each kind of such data."""
    unscheduled = {
        volume.volume
        for volume in status.volumes
        if volume.state is BackupState.UNSCHEDULED and not _is_left_out(view, volume.app)
    }
    if unscheduled:
        when = "" if view.all_keyed(BackupSchedule) else " @hourly --to PLACE"
        yield (
            f"no schedule covers the data in {first_names(sorted(unscheduled), _NAMED)}. To"
            f" back up all apps, run `shoal backup schedule{when} --volumes`. To leave data out"
            " on purpose, name the other apps after --volumes, or use --no-volumes"
        )
    uncovered = {
        f"{data.mount} of {data.service}"
        for data in status.uncovered
        if data.app and not is_review_app(view, data.app) and not _is_left_out(view, data.app)
    }
    if uncovered:
        yield (
            f"no backup covers {first_names(sorted(uncovered), _NAMED)}. Move that data into a"
            " local volume. If you back it up yourself, or accept its loss, list its path in"
            f" the container in the service's label {BACKUP_EXCLUDE}"
        )


def _is_left_out(view: View, app: str) -> bool:
    """Whether an admin has chosen a schedule without the app's data."""
    if (volumes := view.keyed(VolumeSchedule, SCHEDULED)) is not None:
        return bool(volumes.apps) and app not in volumes.apps and app in volumes.left_out
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    return schedule is not None and schedule.no_volumes
