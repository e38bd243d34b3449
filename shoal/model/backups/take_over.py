"""A cluster that was created from a backup, while the old cluster may still run."""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

PENDING = "pending"
TAKE_OVER_COMMAND = "shoal cluster take-over"
UNTIL_TAKE_OVER = f"paused until `{TAKE_OVER_COMMAND}`"


class PendingTakeOver(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Pauses whatever two clusters must not both do, until an admin takes over.

    Keyed by `PENDING`. Places are named by their `storage_name`. A cluster that is created from
    a backup with this record replaces it, because the places are not its own.

    Attributes:
        own_places: where the schedule was pointed since, and no backup of the cluster was.
            Every other place is only read.
        old_places: the places that the schedule has left, and that are not its own.
    """

    table = "take-over"
    backup_taken_at: datetime
    own_places: tuple[str, ...] = ()
    old_places: tuple[str, ...] = ()


class TakenOver(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Until `created_at`, the backups at the schedule's place were the old cluster's.

    Keyed by `SCHEDULED`.
    """

    table = "taken-over"


class TakeOverStatus(FullJSON, frozen=True, kw_only=True):
    """The response of `GET /shoal/v1/take-over`.

    Attributes:
        paused: what waits for the take-over, such as "cron job shop_mail".
        warnings: sentences about signs that the old cluster is still running.
        confirmations: as `confirmed` in its query, they stop a take-over at any new sign.
    """

    is_pending: bool = False
    backup_taken_at: datetime | None = None
    paused: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    confirmations: tuple[str, ...] = ()
