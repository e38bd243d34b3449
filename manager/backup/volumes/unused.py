"""The last backups of volumes that no service mounts any more. Pure."""

from collections.abc import Iterable, Iterator

from manager.state.view import View
from shoal.model.api.volume_backups import BackupState, VolumeBackup
from shoal.model.backups.volume_backups import VolumeBackupRecord


def unused_volumes(view: View, used: Iterable[VolumeBackup]) -> Iterator[VolumeBackup]:
    """Yield the others that have a backup. A volume's record stays as long as the volume."""
    known = {(volume.name_on_node, volume.node) for volume in used}
    for record in view.all_keyed(VolumeBackupRecord):
        origin, last = record.origin, record.last
        if origin is None or last is None or (origin.volume, origin.hostname) in known:
            continue
        yield VolumeBackup(
            app=record.app,
            volume=origin.volume,
            name_on_node=origin.volume,
            node=origin.hostname,
            state=BackupState.UNSCHEDULED,
            message="no service mounts it",
            last_at=last.at,
            method=last.method,
            size=last.size,
        )
