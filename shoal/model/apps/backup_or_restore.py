"""The backup or restore that a rollout waits for, and the backups of app versions. Pure."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from shoal.model.apps.risks import BACKUP_FAILED, RiskyChange
from shoal.model.formats.units import go_duration
from shoal.model.objects import KeyedObject
from shoal.model.requested_backups import KEPT_FOR
from shoal.model.shoal_labels import BACKUP_WAIT

LONGER_WAIT = f"To wait longer, use --backup-wait or the service label {BACKUP_WAIT}"
NO_BACKUP_FLAG = "--no-backup"
_NOTABLE_DELAY = timedelta(seconds=5)
_PLAIN_SECONDS = 300
ROLLBACK_RUN = "rollback-"
"""Begins the `run` of an `AppRestore` that must not go on without its rollout."""


class BackupRule(StrEnum):
    """Whether a rollout that changes an image first backs up the app's volumes."""

    NONE = "none"
    TRY = "try"  # COMPAT(stored 0.7): Its deploys have this in place of `IF_SCHEDULED`.
    IF_SCHEDULED = "if-scheduled"
    """If backups are scheduled, the backup must succeed."""
    REQUIRED = "required"
    """An app with data is not changed without a backup."""


class Stage(StrEnum):
    """The backup controller works in `BACKUP` and `SWAP`, and the rollout in the next two."""

    BACKUP = "backup"
    SWAP = "swap"
    READY = "ready"
    FAILED = "failed"
    PASSED = "passed"


class KeptSnapshot(Struct, frozen=True, kw_only=True):
    """A snapshot of one copy of a volume. `run` is the ID of its backup."""

    name: str
    copy: str
    snapshot: str
    run: str
    taken_at: datetime
    method: str
    size: int = 0


class VersionBackup(Struct, frozen=True, kw_only=True):
    """The data that version `of` had just before the rollout of version `before`.

    Attributes:
        release: that of version `of`, as in `History.release`.
        own_images: a checksum of its images, which a variable can change within a release.
        images: the same for version `before`. A retry has it too.
        failed: a version that had failed on this data, and may have changed it; or 0.
        storage: names the destination that has the snapshots.
        is_replaced: that rollout was a rollback that replaced this data.
    """

    of: int
    before: int
    release: Mapping[str, int]
    own_images: int = 0
    images: int = 0
    failed: int = 0
    storage: str = ""
    snapshots: tuple[KeptSnapshot, ...] = ()
    is_replaced: bool = False

    @property
    def id(self) -> str:
        return self.snapshots[0].run

    @property
    def taken_at(self) -> datetime:
        return min(snapshot.taken_at for snapshot in self.snapshots)

    @property
    def kept_until(self) -> datetime:
        return self.taken_at + KEPT_FOR


class VersionBackups(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's complete backups from before its rollouts, oldest first. Keyed by the app."""

    table = "version-backups"

    backups: tuple[VersionBackup, ...] = ()


class DataWork(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What an app's newest rollout waits for before it writes a service. Keyed by the app.

    Attributes:
        rollout: the `uid` of that rollout.
        backup: the present data, with the snapshots that it has so far.
        requested_at: when an overtaken rollout requested the backups that are still open.
        wait_seconds: how long the flag or label lets it wait for its backup; 0 if neither does.
        began_at: when the first volume's backup began.
        waits_for: what keeps the next volume's backup from beginning; empty while one runs.
        way_on: what the user runs to go on without the backup.
        has_failed_backup: that is why its stage is `FAILED`.
        job: the ID of the job that replaces data, such as an `AppRestore.run`; empty if none.
        bound: the services whose present specs must never run on the new data.
        retry: the command that repeats the job.
        stopped: the services that the job has stopped.
        has_begun_swapping: some volumes may have the new data.
        detail: the current step, for the progress line.
        error: why the backup or the job has failed.
    """

    table = "data-work"

    app: str
    rollout: str
    stage: Stage
    rule: BackupRule = BackupRule.NONE
    backup: VersionBackup
    requested_at: datetime | None = None
    wait_seconds: int = 0
    began_at: datetime | None = None
    waits_for: str = ""
    way_on: str = NO_BACKUP_FLAG
    has_failed_backup: bool = False
    job: str = ""
    bound: tuple[str, ...] = ()
    retry: str = ""
    stopped: tuple[str, ...] = ()
    has_begun_swapping: bool = False
    detail: str = ""
    error: str = ""
    warnings: tuple[str, ...] = ()

    @property
    def longest_wait(self) -> timedelta | None:
        """How long the rollout waits for its backup; None if it waits until that ends."""
        return timedelta(seconds=self.wait_seconds) if self.wait_seconds else None

    def after_wait(self, limit: timedelta) -> DataWork:
        """Return the work once its backup has missed the limit."""
        waited = wait_text(limit.total_seconds())
        delay = (self.began_at or self.created_at) - self.created_at
        if self.waits_for or self.began_at is None:
            cause = self.waits_for or "the leader to start it"
            error = f"after {waited}, it was still waiting for {cause}"
        elif delay >= _NOTABLE_DELAY:
            late = wait_text(delay.total_seconds())
            error = f"it could begin only after {late}, and had not ended after {waited}"
        else:
            error = f"it took more than {waited}"
        return self.after_backup(f"{error}. {LONGER_WAIT}")

    def after_backup(self, error: str = "") -> DataWork:
        """Return the work once its backup is complete, or has failed."""
        if not error:
            return replace(self, stage=Stage.SWAP if self.job else Stage.READY)
        return replace(
            self,
            stage=Stage.FAILED,
            has_failed_backup=True,
            backup=replace(self.backup, snapshots=()),
            error=f"its backup failed: {error.rstrip('.')}. Fix that, or go on with"
            f" {self.way_on}, after which no rollback restores the data",
        )


def backup_risk(app: str) -> RiskyChange:
    """Return what a commit waits with after its backup has failed. Its text confirms it."""
    return RiskyChange(
        kind=BACKUP_FAILED,
        service="",
        message=f"the backup of {app} has failed: `shoal git logs {app}` has the cause, and"
        f" `shoal git sync {app}` tries again. If you accept this, the commit is deployed"
        " without a backup, and no rollback restores the data",
    )


def wait_text(seconds: float) -> str:
    """Format a duration for the messages about a backup.

    >>> wait_text(60), wait_text(600), wait_text(7290.4)
    ('60 s', '10m0s', '2h1m30s')
    """
    whole = round(seconds)
    return f"{whole} s" if whole < _PLAIN_SECONDS else go_duration(whole)


def rollback_command(app: str, version: int, backup: str = "") -> str:
    """Return the command that returns to a version and its data."""
    return f"shoal rollback {app} {version} --with-data" + (backup and f" --backup {backup}")
