"""Chooses the one moment to which a `shoal rollback --with-data` returns all volumes. Pure."""

from collections.abc import Collection, Iterator, Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.history.releases import History
from manager.apps.history.version_backups import backups_of
from manager.backup.volume_restore.kept_files import Returns
from manager.state.view import View
from shoal.model.apps.backup_or_restore import VersionBackup
from shoal.model.apps.data_upgrades import StopSnapshots
from shoal.model.apps.versions import AppVersion
from shoal.model.formats.wording import utc_text


class Moment(Struct, frozen=True):
    """Where the data comes from.

    Attributes:
        id: the value of `--backup` that chooses it again; empty if there is no such value.
        returns: the databases that get their kept files.
        backup: with only the snapshots to restore; None if there are none.
        notes: sentences about the choice, for the user.
    """

    id: str
    returns: Returns
    backup: VersionBackup | None = None
    notes: tuple[str, ...] = ()


def choose_moment(
    view: View,
    history: History,
    version: AppVersion,
    wanted: str,
    now: datetime,
    *,
    returns: Returns,
    unwritten: Collection[str],
) -> Moment:
    """Choose the stop that left the kept files, if the other volumes were saved at that stop.

    Otherwise all volumes come from one of the version's backups. `wanted` may name a backup,
    or a volume with kept files.
    """
    if wanted in (switch.source for switch in returns):
        return Moment(wanted, returns)
    backups, release = backups_of(view, history, version, now), history.release(version)
    own = {kept.backup for kept in returns.values() if kept.release == release}
    if own and (not wanted or wanted in own):
        backups = [backup for backup in backups if backup.id in own]
    if (backup := next((b for b in backups if wanted in ("", b.id)), None)) is None:
        return Moment("", returns)
    notes = tuple(_doubts(backup, backups))
    record = view.keyed(StopSnapshots, history.app) if backup.id in own else None
    at_stop = record.by_backup.get(backup.id) if record else None
    snapshots = at_stop or backup.snapshots
    saved = {snapshot.name for snapshot in snapshots}.difference(unwritten)
    others = saved - {switch.volume for switch in returns}
    if backup.id in own and (at_stop or backup.is_replaced or not others):
        saved = others
    else:
        notes += tuple(_about_kept_files(returns, saved))
        returns = {s: copy for s, copy in returns.items() if s.volume not in saved}
    chosen = replace(backup, snapshots=tuple(s for s in snapshots if s.name in saved))
    return Moment(backup.id, returns, chosen if saved else None, notes)


def _about_kept_files(returns: Returns, saved: Collection[str]) -> Iterator[str]:
    for switch, kept in returns.items():
        if switch.volume in saved:
            why = (
                f"volume {switch.source} has the database of {utc_text(kept.at)}, and stays"
                " unused, because this backup is of another time"
            )
        else:
            why = (
                f"this backup lacks volume {switch.volume}, so the database's rows may name"
                " files that the restored volumes do not have"
            )
        yield (
            f"{why}: --backup {switch.source} returns only to the kept files, and leaves the"
            " other volumes as they are"
        )


def _doubts(chosen: VersionBackup, backups: Sequence[VersionBackup]) -> Iterator[str]:
    if chosen.failed not in (0, chosen.of):
        yield (
            f"version {chosen.failed} had failed before this backup, and may have changed its"
            " data"
        )
    for earlier in [backup for backup in backups if backup.taken_at < chosen.taken_at][:1]:
        yield (
            f"the backup of {utc_text(earlier.taken_at)} is older, from before version"
            f" {earlier.before}: --backup {earlier.id} chooses it"
        )
    for later in [backup for backup in backups if backup.taken_at > chosen.taken_at][:1]:
        yield (
            f"the backup of {utc_text(later.taken_at)} is newer, but version {chosen.before}"
            f" may have changed its data: --backup {later.id} chooses it"
        )
