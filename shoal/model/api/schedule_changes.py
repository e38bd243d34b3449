"""Changes of single parts of the backup schedule."""

from msgspec.structs import asdict, replace

from shoal.model.cluster_backups import BackupStatus, Credentials, Destination
from shoal.model.formats.json_names import FullJSON, SwarmJSON
from shoal.model.volumes.retention import Retention

DEFAULT_KEEP = 14


class RetentionChange(SwarmJSON, frozen=True, kw_only=True):
    """New numbers for some periods of a `Retention`. What it leaves out stays."""

    hourly: int | None = None
    daily: int | None = None
    weekly: int | None = None
    monthly: int | None = None

    def applied_to(self, retention: Retention) -> Retention:
        named = {period: count for period, count in asdict(self).items() if count is not None}
        return replace(retention, **named)


class VolumeChange(FullJSON, frozen=True, kw_only=True):
    """The body of `PUT /shoal/v1/backup/volumes`.

    Attributes:
        apps: the apps to cover; all, also future ones, if it is empty.
        same_apps: the covered apps stay, whatever `apps` is.
        delete_backups: consent to a retention that deletes more backups than the last one.
        confirmations: those of a dry run. They limit that consent to its losses.
    """

    apps: tuple[str, ...] = ()
    same_apps: bool = False
    retention: RetentionChange = RetentionChange()
    delete_backups: bool = False
    confirmations: tuple[str, ...] = ()


class ScheduleChange(FullJSON, frozen=True, kw_only=True):
    """The body of `POST /shoal/v1/backup/schedule/change`. What it leaves out stays.

    Attributes:
        credentials: without S3 keys, those of the schedule stay if its place does.
        verify_limit: the bytes that checks read from each repository per day.
        confirmed: another passphrase is meant, so the earlier ones are revoked.
        accept: the kinds of risky changes that have consent. With `backup-passphrase`,
            another passphrase is set, and the earlier ones stay valid.
        retention: that of volumes. If none are backed up yet, it is only checked.
        no_volumes: stop backing up volumes.
        delete_backups: consent to a retention that deletes more backups than the last one.
        confirmations: those of a dry run. They limit that consent to its losses.
    """

    cron: str | None = None
    keep: int | None = None
    destination: Destination | None = None
    credentials: Credentials = Credentials()
    confirmed: bool = False
    accept: tuple[str, ...] = ()
    dry_run: bool = False
    verify_limit: int | None = None
    retention: RetentionChange | None = None
    no_volumes: bool = False
    delete_backups: bool = False
    confirmations: tuple[str, ...] = ()


class ChangedSchedule(FullJSON, frozen=True, kw_only=True):
    """The response to a change, or to a revocation of the old passphrases.

    Attributes:
        risk: what confirming this change would do; empty if the passphrase stays.
        notes: which passphrase opens what now.
        losses: in a dry run, the backups that the change deletes only with `delete_backups`.
        confirmations: for a change that may delete no other backups than these.
    """

    status: BackupStatus
    risk: str = ""
    notes: tuple[str, ...] = ()
    losses: tuple[str, ...] = ()
    confirmations: tuple[str, ...] = ()
