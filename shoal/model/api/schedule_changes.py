"""Changes of single parts of the backup schedule."""

from shoal.model.cluster_backups import BackupStatus, Credentials, Destination
from shoal.model.formats.json_names import FullJSON

DEFAULT_KEEP = 14


class ScheduleChange(FullJSON, frozen=True, kw_only=True):
    """The body of `POST /shoal/v1/backup/schedule/change`. What it leaves out stays.

    Attributes:
        credentials: without S3 keys, those of the schedule stay if its place does.
        verify_limit: the bytes that checks read from each repository per day.
        confirmed: another passphrase is meant, so the earlier ones are revoked.
    """

    cron: str | None = None
    keep: int | None = None
    destination: Destination | None = None
    credentials: Credentials = Credentials()
    confirmed: bool = False
    dry_run: bool = False
    verify_limit: int | None = None


class ChangedSchedule(FullJSON, frozen=True, kw_only=True):
    """The response to a change, or to a revocation of the old passphrases.

    Attributes:
        risk: what confirming this change would do; empty if the passphrase stays.
        notes: which passphrase opens what now.
    """

    status: BackupStatus
    risk: str = ""
    notes: tuple[str, ...] = ()
