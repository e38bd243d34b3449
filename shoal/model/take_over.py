"""A cluster that was created from a backup, while the old cluster may still run."""

from datetime import datetime

from shoal.model.objects import KeyedObject

PENDING = "pending"
TAKE_OVER_COMMAND = "shoal cluster take-over"


class PendingTakeOver(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Pauses whatever two clusters must not both do, until an admin takes over.

    Keyed by `PENDING`.
    """

    table = "take-over"
    backup_taken_at: datetime
