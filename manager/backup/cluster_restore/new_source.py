"""Points a recreated cluster's schedule at the place from which the user restores it."""

from collections.abc import Iterator
from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.backup.storage.passphrases import is_same
from manager.backup.storage_names import storage_name
from manager.state.keyed_changes import delete
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.image_backups import ImageRestoreFailure
from shoal.model.backups.passphrases import OldPassphrases
from shoal.model.backups.recreation import Origin
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Change, Delete, Update
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Credentials


def reading_from(view: View, origin: Origin, sealer: Sealer, now: datetime) -> Iterator[Change]:
    """The place may be a copy of the schedule's, or have other keys or another endpoint.

    A new due time also makes the leader fetch the images again after a failure.
    """
    if (schedule := view.keyed(BackupSchedule, SCHEDULED)) is None:
        return
    yield from delete(view, ImageRestoreFailure, SCHEDULED)
    changed = replace(schedule, error="", due_at=now, updated_at=now)
    if origin.source is None and not origin.passphrase:
        yield Update(changed)
        return
    stored = msgspec.json.decode(sealer.open(schedule.sealed, schedule.id), type=Credentials)
    source = origin.source or BackupSource(
        destination=schedule.spec.destination,
        credentials=replace(stored, passphrase=origin.passphrase),
    )
    sealed = sealer.seal(msgspec.json.encode(source.credentials), schedule.id)
    spec = replace(schedule.spec, destination=source.destination)
    yield Update(replace(changed, spec=spec, sealed=sealed))
    if not is_same(stored.passphrase, source.credentials.passphrase):
        # The change since the backup may have revoked these too.
        yield from map(Delete, view.all_keyed(OldPassphrases))
    old, new = storage_name(schedule.spec.destination), storage_name(source.destination)
    for record in view.all_keyed(VolumeBackupRecord) if old != new else ():
        if record.last is not None and record.last.storage == old:
            yield Update(replace(record, last=replace(record.last, storage=new)))
