"""The stored record of where each manager has found the schedule's directory."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct

from shoal.model.objects import KeyedObject


class KnownDirectory(Struct, frozen=True, kw_only=True):
    """The directory to which a manager has written its last backup.

    Attributes:
        mark: the ID in the directory; empty if none could be written.
        mount_point: where its disk or share is mounted; empty for a disk of the system.
    """

    mark: str = ""
    mount_point: str = ""


class KnownDirectories(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The schedule's directory on each manager that has used it; keyed by `SCHEDULED`.

    Attributes:
        since: when the schedule was set, or the cluster restored. Either outdates the record.
    """

    table = "backup-directories"
    since: datetime
    by_host: Mapping[str, KnownDirectory]
