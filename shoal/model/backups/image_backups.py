"""The stored records of the images that scheduled backups keep."""

from datetime import datetime

from shoal.model.objects import KeyedObject


class ImageBackup(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The images of the last scheduled backup that no registry has, keyed by `SCHEDULED`.

    It is written before the cluster's backup, so a restored cluster knows them too.

    Attributes:
        stored: the digests of those that are at the destination.
        unsaved: the digests of the others; `error` or `lacks_restic` says why.
        busy_until: while images are uploaded, the time at which the backup is overdue.
    """

    table = "image-backup"
    stored: tuple[str, ...] = ()
    unsaved: tuple[str, ...] = ()
    error: str = ""
    lacks_restic: bool = False
    busy_until: datetime | None = None


class ImageRestoreFailure(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Why images that no node has did not come back from the backup, keyed by `SCHEDULED`."""

    table = "image-recovery-failure"
    apps: tuple[str, ...]
    error: str
