"""How long a volume's backup takes, and whether one has left uploads for the next."""

from datetime import datetime, timedelta

from shoal.model.objects import KeyedObject

MOST_ON_A_NODE = 3
"""The backups that run at once on a node with enough memory."""
UPLOADS_KEPT_FOR = timedelta(days=7)
"""How long the uploads of an unfinished backup stay, counted from its `interrupted_at`."""


class BackupWork(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Belongs to the `VolumeBackupRecord` with the same key.

    Attributes:
        seconds: how long the node took for the last complete backup; None before the first.
        is_unfinished: a backup has begun since then, and may have uploaded data.
        interrupted_at: when a leader first saw that this backup no longer ran; or when the
            attempt ended that got `furthest`.
        furthest: the most bytes that an attempt had read when it lost the node or the storage.
        lost_contacts: the last attempts that have lost the node or the storage, since and
            including the last one that uploaded data; 0 if none of them did.
    """

    table = "volume-backup-work"

    seconds: float | None = None
    is_unfinished: bool = False
    interrupted_at: datetime | None = None
    furthest: int = 0
    lost_contacts: int = 0

    def keeps_uploads(self, now: datetime) -> bool:
        return self.is_unfinished and now - (self.interrupted_at or now) < UPLOADS_KEPT_FOR
