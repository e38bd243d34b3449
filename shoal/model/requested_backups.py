"""The cluster's backup files that a command asked for."""

from shoal.model.objects import KeyedObject


class RequestedBackups(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The files that outlast the schedule's `keep` for a while; keyed by `SCHEDULED`.

    Attributes:
        is_waiting: a request has no file yet, so the next one is its.
        files: the names of the others' files.
    """

    table = "requested-backups"
    is_waiting: bool = False
    files: tuple[str, ...] = ()
