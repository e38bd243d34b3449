"""The stored record of the checks of the images' repository."""

from datetime import datetime

from shoal.model.objects import KeyedObject


class ImageVerification(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What the checks of the repository at `storage` have found; keyed by `SCHEDULED`.

    Attributes:
        passes: how many have passed; it selects the part of the data that the next one reads.
        error: why the repository is damaged, or has long not been checked.
        unverified_since: since when no check could run.
        busy_until: while one runs, the time at which the backup is overdue.
    """

    table = "image-verification"
    storage: str
    verified_at: datetime | None = None
    passes: int = 0
    error: str = ""
    unverified_since: datetime | None = None
    busy_until: datetime | None = None
