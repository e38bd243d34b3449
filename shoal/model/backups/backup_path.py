"""The query parameters that name a path in the backup of a volume."""

from datetime import datetime

from msgspec import Struct


class BackupPath(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A path in a backup. Without `at`, `backup` and `snapshot`, the newest backup is read.

    Attributes:
        service: a service or replica, such as `web` or `web.2`, in whose mounts `path` is.
        volume: a volume or one copy of it, such as `data` or `data.2`. It is read if `service`
            is empty, or has no volume at `path`.
        at: take the newest backup up to this time.
        backup: take the `AppBackup` with this ID.
        snapshot: take this snapshot of a `SavedVolume`.
    """

    service: str = ""
    volume: str = ""
    path: str = "/"
    at: datetime | None = None
    backup: str = ""
    snapshot: str = ""
