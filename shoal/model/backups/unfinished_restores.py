"""What a restore leaves open: its failure, and the volumes that still lack their data."""

from datetime import datetime

from msgspec import Struct

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class EmptyVolume(Struct, frozen=True, kw_only=True):
    """A volume that has no files, and that no task may use before a restore has filled it.

    `has_failed`: its tasks also wait while no restore is running.
    """

    volume: str
    node_id: NodeID
    has_failed: bool = False


class RestoreFailure(Struct, frozen=True, kw_only=True):
    """Why a restore has failed, and the commands for the same backup, another, and a list."""

    at: datetime
    error: str
    volumes: tuple[str, ...]
    retry: str
    other: str
    listing: str


class UnfinishedRestore(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Lasts from the request of an app's restore until one succeeds, or the user gives up.

    Attributes:
        backup: the ID that the latest request has named, if any.
        placement: that request's flags about nodes.
    """

    table = "unfinished-restore"
    app: str
    backup: str = ""
    placement: tuple[str, ...] = ()
    empty: tuple[EmptyVolume, ...] = ()
    failure: RestoreFailure | None = None
