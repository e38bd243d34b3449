"""Says which of the schedule's passphrases opens which backups. Pure."""

from collections.abc import Sequence

from manager.backup.storage_names import storage_name
from manager.state.view import View
from shoal.model.backups.passphrases import REVOKE_COMMAND, OldPassphrase, OldPassphrases
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.formats.wording import utc_text

FILES_STAY = (
    "Backup files of the cluster keep the passphrase that they were written with, so keep that"
    " as long as you keep them"
)


def old_passphrases(view: View) -> tuple[OldPassphrase, ...]:
    record = view.keyed(OldPassphrases, SCHEDULED)
    return record.passphrases if record is not None else ()


def what_opens_what(view: View) -> list[str]:
    """Return sentences about the unrevoked passphrases; none if there are none."""
    schedule, olds = view.keyed(BackupSchedule, SCHEDULED), old_passphrases(view)
    if schedule is None or not olds:
        return []
    storage, changed = storage_name(schedule.spec.destination), utc_text(olds[-1].until)
    return [
        *(_opened_by(old, is_here=old.storage == storage) for old in olds),
        (
            f"Only the new one opens the cluster's backup files since {changed},"
            " and the backups of volumes that are first backed up after that"
        ),
        f"If the new one is right, `{REVOKE_COMMAND}` asks for it and revokes the old",
        "If it is a mistake, give the right one to `shoal backup schedule --update-passphrase`",
    ]


def _opened_by(old: OldPassphrase, *, is_here: bool) -> str:
    since = f"from {utc_text(old.since)} " if old.since else ""
    subject = f"The passphrase that was in use {since}until {utc_text(old.until)}"
    if not is_here:
        return f"{subject} still opens the backups that it made in {old.location}"
    return (
        f"{subject} still opens the cluster's backup files of that time, and the earlier and"
        " later backups of the volumes that it backed up"
    )


def revocation_notes(revoked: Sequence[OldPassphrase], storage: str) -> list[str]:
    if not revoked:
        return []
    here = {old.location for old in revoked if old.storage == storage}
    elsewhere = {old.location for old in revoked if old.storage != storage}
    return [
        *(f"No old passphrase opens the backups of volumes in {at} any more" for at in here),
        *(
            f"The backups that stay in {at} keep their old passphrase"
            for at in sorted(elsewhere)
        ),
        FILES_STAY,
    ]
