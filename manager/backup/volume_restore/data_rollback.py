"""Plans the restore of a `shoal rollback --with-data`, and says what it would do. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.history.releases import History
from manager.apps.history.version_backups import kept_backups
from manager.apps.plan.databases.findings import Mismatch
from manager.backup.storage_names import storage_name
from manager.backup.volume_restore import kept_files
from manager.backup.volume_restore.cautions import cautions
from manager.backup.volume_restore.kept_files import Returns
from manager.backup.volume_restore.restore_plan import effect_on
from manager.backup.volume_restore.rollback_moment import Moment, choose_moment
from manager.backup.volume_restore.rollback_volumes import plan_volumes, unwritten_volumes
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.coverage import volumes_of_app
from manager.backup.volumes.status import last_backup
from manager.backup.volumes.volume_users import services_using
from manager.orchestration.tasks.slots import unreachable
from manager.state.view import View
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.backup_or_restore import KeptSnapshot, VersionBackup
from shoal.model.apps.data_upgrades import DataSwitch
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.formats.wording import first_names, utc_text
from shoal.model.requested_backups import KEPT_FOR
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import may_be_same

_NAMED = 10
_STOPS = "all services of the app stop meanwhile, and its one-off tasks end"


class DataRollback(Struct, frozen=True):
    """The ID of the chosen backup, the volumes that it replaces, and sentences for the user."""

    backup: str
    volumes: tuple[RestoredVolume, ...]
    effects: tuple[str, ...]
    switches: tuple[DataSwitch, ...] = ()


def plan_data_rollback(
    view: View,
    history: History,
    version: AppVersion,
    wanted: str,
    now: datetime,
    mismatches: Sequence[Mismatch] = (),
) -> DataRollback:
    """Plan the return to a version's data: to the backup `wanted`, or to the default one.

    A database among `mismatches` gets its files from before an upgrade, unless the backup is
    of another time.
    """
    unwritten = unwritten_volumes(view, history, version)
    kept = kept_files.returns_to(view, history, version, mismatches)
    moment = choose_moment(
        view, history, version, wanted, now, returns=kept, unwritten=unwritten
    )
    returns = moment.returns
    if not moment.id and (wanted or not (returns or mismatches)):
        kept_files.check_nodes(view, history.app)
        raise _no_backup(view, history, version, wanted, now)
    if moment.backup is not None:
        planned = _with_backup(view, version, moment.backup, moment, unwritten, now)
    else:
        effects = tuple(_without_backup(view, version, returns, unwritten))
        planned = DataRollback(moment.id if wanted else "", (), effects)
    replaced = {v.volume for v in planned.volumes} | {switch.volume for switch in returns}
    for mismatch in mismatches:
        if mismatch.files.source not in replaced:
            raise kept_files.no_files(mismatch)
    if not replaced:
        raise FailedPrecondition(
            f"there is nothing to restore: app {version.app} only reads the volumes of backup"
            f" {moment.id}. Roll back without --with-data"
        )
    effects = tuple(f"{text[0].upper()}{text[1:]}." for text in planned.effects)
    return replace(planned, effects=effects, switches=tuple(returns))


def _without_backup(
    view: View, version: AppVersion, returns: Returns, unwritten: set[str]
) -> Iterator[str]:
    yield f"app {version.app} returns to version {version.number}"
    yield from kept_files.effects_of(returns)
    names = {
        volume.name for volume in volumes_of_app(view, version.app) if not volume.is_excluded
    }
    for name in sorted(names - unwritten - {switch.volume for switch in returns}):
        yield (
            f"volume {name} is not restored from a backup of that time: it stays as it is now,"
            " so the database's rows may name files that were since changed or deleted"
        )
    yield from _unrestored(view, version, tuple(returns), unwritten)
    yield _STOPS


def _with_backup(
    view: View,
    version: AppVersion,
    backup: VersionBackup,
    moment: Moment,
    unwritten: set[str],
    now: datetime,
) -> DataRollback:
    app, returns = version.app, moment.returns
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    if schedule is None or storage_name(schedule.spec.destination) != backup.storage:
        raise FailedPrecondition(
            f"backup {moment.id} is not at the destination of the backup schedule: an admin"
            " must schedule backups to the earlier destination again"
        )
    skipped = unwritten | {switch.volume for switch in returns}
    planned = plan_volumes(view, version, [*map(_saved, backup.snapshots)], skipped)
    volumes = planned.volumes
    effects = (
        (
            f"app {app} returns to version {version.number}, with its data from before version"
            f" {backup.before}"
        ),
        *(effect_on(view, volume, now) for volume in volumes),
        *kept_files.effects_of(returns),
        *planned.omissions,
        *_unrestored(view, version, (*volumes, *returns), unwritten),
        *cautions(view, volumes),
        *moment.notes,
        *_other_writers(view, app, volumes),
        _STOPS,
        "the present data of a node that is down cannot be backed up, so there is no undo"
        if any(volume.lost_node for volume in volumes)
        else "the present data is backed up first, so that you can return to it",
    )
    return DataRollback(moment.id, volumes, effects)


def _saved(kept: KeptSnapshot) -> Saved:
    """Without a mount point, a snapshot goes only into the volume that it came from."""
    return Saved(
        repository=kept.name,
        snapshot=kept.snapshot,
        taken_at=kept.taken_at,
        run=kept.run,
        reason="",
        copy=kept.copy,
        mount="",
        node=f"copy {kept.copy}",
        cluster="",
        method=kept.method,
        size=kept.size,
        is_anonymous=False,
    )


def _no_backup(
    view: View, history: History, version: AppVersion, wanted: str, now: datetime
) -> NotFound:
    app, which = history.app, f" {wanted[:80]!r}" if wanted else ""
    numbers = {b.of for b in kept_backups(view, app, now) if history.numbered(b.of)}
    text = (
        f"version {version.number} of {app} has no backup{which} of its data. If backups are"
        " scheduled, Shoal takes one before a pulled image changes, and keeps it for"
        f" {KEPT_FOR.days} days. It takes none for an image that the deploy builds"
    )
    if numbers:
        text += (
            f". `shoal history {app}` lists those of version"
            f" {', '.join(map(str, sorted(numbers)))}"
        )
    return NotFound(f"{text}. {_other_backups(view, version)}")


def _other_backups(view: View, version: AppVersion) -> str:
    app = version.app
    listing = app_command("backups", app)
    saved = filter(None, (last_backup(view, volume) for volume in volumes_of_app(view, app)))
    if (newest := max((backup.at for backup in saved), default=None)) is None:
        return f"`{listing}` lists the app's other backups, if it has any"
    return (
        f"The app's newest backup is of {utc_text(newest)}. To return to that data and give up"
        f" all later writes, run `shoal rollback {app} {version.number}`, and then"
        f" `{app_command('restore', app)}`. For an earlier one, see `{listing}`"
    )


def _unrestored(
    view: View,
    version: AppVersion,
    restored: Sequence[RestoredVolume | DataSwitch],
    unwritten: set[str],
) -> Iterator[str]:
    for name in sorted(unwritten):
        yield f"volume {name} stays as it is now: the app only reads it"
    local, names = volumes_of_app(view, version.app), {volume.name for volume in restored}
    for name in sorted(
        {volume.name for volume in local if volume.is_excluded} - names - unwritten
    ):
        yield f"volume {name} cannot be restored, because a label excludes it from backups"
    specs = (*version.services.values(), *(s.spec for s in view.services_of_app(version.app)))
    mounts = {s for spec in specs for s in data_mounts(replace(spec, labels={})).values()}
    for storage in sorted(mounts):
        if not any(may_be_same(volume.volume, storage.source) for volume in local):
            yield f"{storage.description} cannot be restored: it stays as it is now"


def _other_writers(view: View, app: str, volumes: Sequence[RestoredVolume]) -> Iterator[str]:
    users = (s.spec for volume in volumes for s in services_using(view, volume.volume))
    if names := sorted({spec.name for spec in users if app_of(spec.labels) != app}):
        yield (
            "these services of other apps restart with the restored data:"
            f" {first_names(names, _NAMED)}"
        )
    tasks = (t for s in view.services_of_app(app) for t in view.tasks_of_service(s.id))
    if names := sorted(
        {t.service_spec.name for t in tasks if not t.ended and unreachable(view, t)}
    ):
        yield (
            f"on a node that is down, the present release of {first_names(names, _NAMED)} may"
            " still run"
        )
