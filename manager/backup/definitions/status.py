"""Computes when the backup of each app's definition is due. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.backup.due import DEFINITION, SETTLE, due_at
from manager.backup.images.status import LONGEST
from manager.backup.take_over import paused_place
from manager.backup.volumes.coverage import deployed_apps
from manager.backup.volumes.status import Schedule, records_of_app, schedule_of
from manager.state.app_policies.restores import is_being_restored
from manager.state.keyed_changes import put
from manager.state.view import View, is_review_app
from shoal.model.api.volume_backups import DefinitionStatus
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.changes import Change


def covered_apps(view: View) -> list[str]:
    """Return the apps whose definitions are stored: those of the schedule of volumes."""
    if (schedule := schedule_of(view)) is None or paused_place(view) is not None:
        return []
    return [
        app
        for app in deployed_apps(view)
        if schedule.covers(app) and view.services_of_app(app) and not is_review_app(view, app)
    ]


def record_of(view: View, app: str) -> DefinitionBackup:
    """Return an app's record. A new one owes no request from before its first deploy."""
    if (record := view.keyed(DefinitionBackup, app)) is not None:
        return record
    deployed_at = min(service.created_at for service in view.services_of_app(app))
    record = DefinitionBackup(id=DefinitionBackup.id_for(app), created_at=deployed_at, app=app)
    if (
        schedule := schedule_of(view)
    ) is not None and schedule.volumes.updated_at < deployed_at:
        return replace(record, round=schedule.volumes.round)
    return record


def next_read_at(view: View, schedule: Schedule, app: str, now: datetime) -> datetime:
    """Return when the app is read next: on schedule, on request, and with a volume's backup."""
    record = record_of(view, app)
    since = record.checked_at or record.created_at
    requests = [record.requested_at] if record.requested_at is not None else []
    if record.round != schedule.volumes.round:
        requests.append(schedule.volumes.updated_at)
    for volume in records_of_app(view, app):
        begun = (volume.started_at, volume.last.at if volume.last else None)
        requests += (time for time in begun if time is not None and since < time <= now)
    return due_at(
        DEFINITION,
        since,
        now,
        cron=schedule.cluster.spec.cron,
        is_first=record.checked_at is None,
        failures=bool(record.error),
        requests=requests,
    )


def valid_since(record: DefinitionBackup, due: datetime, now: datetime) -> datetime:
    """Return since when a definition that is read now holds.

    It may have been due long ago, as after an upgrade, while volumes were backed up without it.
    Otherwise it gets that time, so that no backup of a volume that belongs to it is older.
    """
    return max(due, now - (LONGEST if record.checked_at else SETTLE))


def requesting(view: View, app: str, now: datetime) -> tuple[Change, ...]:
    if app not in covered_apps(view):
        return ()
    return (put(view, replace(record_of(view, app), requested_at=now)),)


def definition_statuses(view: View, now: datetime, app: str = "") -> list[DefinitionStatus]:
    """Return the status of one app's definition, or of all."""
    if (schedule := schedule_of(view)) is None:
        return []
    records = (record_of(view, name) for name in covered_apps(view) if app in ("", name))
    return [
        DefinitionStatus(
            app=record.app,
            saved_at=record.saved_at,
            error=record.error,
            is_busy=not is_being_restored(view, record.app)
            and next_read_at(view, schedule, record.app, now) <= now,
        )
        for record in records
    ]
