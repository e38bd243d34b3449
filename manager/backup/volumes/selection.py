"""Puts volumes into the backup schedule, and requests their backups. Pure."""

import re
from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.backup import retentions
from manager.backup.volumes.coverage import AppVolume, deployed_apps, volumes_of_app
from manager.backup.volumes.status import record_of, schedule_of
from manager.state.keyed_changes import put
from manager.state.view import View, is_review_app
from shoal.model.api.schedule_changes import VolumeChange
from shoal.model.api.volume_backups import BackupRequest, VolumeSelection, is_same_volume
from shoal.model.backups.volume_backups import BackupOrder, VolumeBackupRecord, VolumeSchedule
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.wording import first_names, with_suggestion
from shoal.model.volumes.retention import Retention, check_retention

MAX_APPS = 1000
_APP = re.compile(r"\w[\w.-]{0,199}")


def selection_after(view: View, change: VolumeChange) -> VolumeSelection:
    """Complete a change with what it leaves out; raise if the result is not valid."""
    schedule, before = (
        view.keyed(BackupSchedule, SCHEDULED),
        view.keyed(VolumeSchedule, SCHEDULED),
    )
    unchanged = retentions.unchanged_retention(
        view, schedule.spec.destination if schedule else None
    )
    selection = VolumeSelection(
        apps=before.apps if before and change.same_apps else change.apps,
        retention=change.retention.applied_to(unchanged),
    )
    check_selection(selection)
    if schedule is None:
        raise FailedPrecondition(
            "there is no backup schedule: set one with `shoal backup schedule WHEN --to"
            " PLACE --volumes`"
        )
    if change.same_apps and before is None:
        raise FailedPrecondition("no volumes are backed up any more: choose their apps again")
    return selection


def select_volumes(view: View, change: VolumeChange, now: datetime) -> Group:
    """Store which apps the schedule covers. Their backups are due now.

    The cluster's is due only after a change: each one pushes an earlier file out.
    """
    selection = selection_after(view, change)
    before = view.keyed(VolumeSchedule, SCHEDULED)
    served = [record.round for record in view.all_keyed(VolumeBackupRecord)]
    schedule = replace(
        before or VolumeSchedule(id=VolumeSchedule.id_for(SCHEDULED), created_at=now),
        updated_at=now,
        apps=tuple(sorted(set(selection.apps))),
        retention=selection.retention,
        round=1 + (before.round if before else max(served, default=0)),
    )
    if not change.same_apps:
        others = (app for app in deployed_apps(view) if app not in schedule.apps)
        schedule = replace(schedule, left_out=tuple(others) if schedule.apps else ())
    is_same = before and (before.apps, before.retention) == (schedule.apps, schedule.retention)
    changed = () if is_same else protection_changed(view, now)
    return Group((put(view, schedule), *changed), "volumes scheduled")


def check_selection(selection: VolumeSelection) -> None:
    if len(selection.apps) > MAX_APPS:
        raise InvalidArgument(f"name at most {MAX_APPS} apps, or none for all", field="Apps")
    for app in selection.apps:
        check_app_name(app)
    check_retention(selection.retention)


def check_app_name(app: str) -> None:
    if not _APP.fullmatch(app):
        raise InvalidArgument(f"{app[:80]!r} is not a valid app name")


def protection_changed(view: View, now: datetime) -> tuple[Change, ...]:
    """Return the changes that make the cluster's backup due, so that a recovery has the change.

    They conflict with the result of a running backup, which is therefore taken again.
    """
    return tuple(
        Update(replace(schedule, due_at=min(schedule.due_at, now), error=""))
        for schedule in view.all_keyed(BackupSchedule)
    )


def deselect_volumes(view: View, now: datetime) -> Group:
    changes = deselecting(view)
    also = retentions.remembering(view) if changes else ()
    noted = (
        Update(replace(schedule, no_volumes=True, due_at=min(schedule.due_at, now), error=""))
        for schedule in view.all_keyed(BackupSchedule)
        if changes or not schedule.no_volumes
    )
    return Group((*changes, *also, *noted), "volumes left out")


def deselecting(view: View) -> tuple[Change, ...]:
    return tuple(map(Delete, view.all_keyed(VolumeSchedule)))


def requesting_all(
    view: View, now: datetime, retention: Retention | None = None
) -> tuple[Change, ...]:
    """Return the changes that make the backups of all scheduled volumes due.

    With a `retention`, these backups are the first to use it.
    """
    return tuple(
        Update(
            replace(
                schedule,
                round=schedule.round + 1,
                updated_at=now,
                retention=retention or schedule.retention,
            )
        )
        for schedule in view.all_keyed(VolumeSchedule)
    )


def scheduled_volumes(view: View, app: str, texts: Sequence[str], lack: str) -> list[AppVolume]:
    """Return the named volumes that the schedule backs up; without any, the app has `lack`."""
    if not view.services_of_app(app):
        raise NotFound(f"app {app} has no services: see shoal ps")
    if is_review_app(view, app):
        raise FailedPrecondition(f"app {app} has {lack}: review apps are not backed up")
    if (schedule := schedule_of(view)) is None or not schedule.covers(app):
        raise FailedPrecondition(
            f"no backup schedule covers app {app}: an admin sets one with"
            " `shoal backup schedule WHEN --to PLACE --volumes`"
        )
    volumes = _named(app, volumes_of_app(view, app), texts)
    if not (volumes := [volume for volume in volumes if not volume.is_excluded]):
        raise FailedPrecondition(
            f"app {app} has {lack}: its tasks have not used a volume yet, or the"
            " label shoal.backup.exclude leaves them out"
        )
    return volumes


def request_backup(
    view: View, app: str, request: BackupRequest, now: datetime, also: Sequence[Change] = ()
) -> Group:
    """Make the backups of an app's volumes due. `also` requests that of its definition."""
    changes = list(also)
    if also and not request.volumes and all(v.is_excluded for v in volumes_of_app(view, app)):
        return Group(tuple(changes), "backup requested")
    for volume in scheduled_volumes(view, app, request.volumes, "nothing to back up"):
        record = record_of(view, volume.key, now)
        fresh = request.fresh or (record.order is not None and record.order.fresh)
        record = replace(record, order=BackupOrder(at=now, fresh=fresh))
        changes.append(put(view, record))
    return Group(tuple(changes), "backup requested")


def _named(app: str, volumes: list[AppVolume], texts: Sequence[str]) -> list[AppVolume]:
    names = choose_names(app, [volume.name for volume in volumes], texts, f"app {app} has")
    return [volume for volume in volumes if volume.name in names]


def choose_names(app: str, names: Sequence[str], texts: Sequence[str], owner: str) -> set[str]:
    """Return the volume names that a user's words mean; all if there are no words."""
    chosen: set[str] = set()
    for text in texts:
        found = [text] if text in names else [n for n in names if is_same_volume(text, app, n)]
        if not found:
            known = f": it has {first_names(sorted(set(names)), 10)}" if names else ""
            keys = (*names, *(name.removeprefix(f"{app}_") for name in names))
            sentence = f"{owner} no volume {text[:255]!r}{known}"
            raise NotFound(with_suggestion(sentence, text, keys))
        chosen.update(found)
    return chosen or set(names)
