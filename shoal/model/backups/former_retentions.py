"""The stored record of how long backups were kept at the destinations that a schedule left."""

from msgspec import Struct

from shoal.model.objects import KeyedObject
from shoal.model.volumes.retention import Retention


class FormerRetention(Struct, frozen=True, kw_only=True):
    """The last retention at `storage`. `volumes` is None if none is known for volumes."""

    storage: str
    keep: int
    volumes: Retention | None = None


class FormerRetentions(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Outlives the schedule; keyed by `SCHEDULED`. The latest of the `places` is the last."""

    table = "backup-retentions"
    places: tuple[FormerRetention, ...] = ()
