"""The cluster's backup files that a command asked for."""

from datetime import timedelta

from shoal.model.objects import KeyedObject

KEPT_FOR = timedelta(days=7)
"""How long a backup that a command asked for stays, also that of a volume."""


class RequestedBackups(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The files that outlast the schedule's `keep` for a while; keyed by `SCHEDULED`.

    Attributes:
        is_waiting: a request has no file yet, so the next one is its.
        files: the names of the others' files.
    """

    table = "requested-backups"
    is_waiting: bool = False
    files: tuple[str, ...] = ()
