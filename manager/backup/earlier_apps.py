"""Keeps the backups of an earlier app with the same name from users who are limited to apps."""

from collections.abc import Callable, Iterable
from datetime import datetime

from msgspec.structs import replace

from manager.access.app_views import app_start
from manager.backup.volumes.catalog import Saved
from manager.state.view import View
from shoal.common.engine_http.callers import caller_apps
from shoal.model.api.volume_backups import BackupState, VolumeBackup
from shoal.model.backups.app_definitions import OriginalApp, RestoredService
from shoal.model.errors import ClusterError, ErrorCode, PermissionDenied


def _originals(view: View, app: str) -> set[OriginalApp]:
    records = (view.keyed(RestoredService, service.id) for service in view.services_of_app(app))
    return {record.original_app for record in records if record and record.original_app}


def created_at(view: View, app: str, cluster: str) -> datetime | None:
    """Return since when a cluster's backups with the app's name are those of the present app.

    An app that an admin has restored from its definition is as old as its original.
    """
    if (start := app_start(view, app)) is None:
        return None
    originals = (found for found in _originals(view, app) if cluster.startswith(found.cluster))
    return min((start, *(original.created_at for original in originals)))


def own_snapshots(view: View, app: str, saved: Iterable[Saved]) -> list[Saved]:
    """Return the snapshots that were taken since the app was created."""
    saved = list(saved)
    starts = {name: created_at(view, app, name) for name in {entry.cluster for entry in saved}}
    return [s for s in saved if (start := starts[s.cluster]) and start <= s.taken_at]


def visible_snapshots(view: View, app: str, saved: list[Saved]) -> list[Saved]:
    return own_snapshots(view, app, saved) if caller_apps() else saved


def _hides(view: View, app: str) -> Callable[[datetime], bool]:
    """Return a test for the time of a backup that the store has a record of."""
    if not caller_apps():
        return lambda _: False
    if (start := app_start(view, app)) is None:
        return lambda _: True
    start = min((start, *(original.created_at for original in _originals(view, app))))
    return lambda taken_at: taken_at < start


def check_times(view: View, app: str, times: Iterable[datetime], action: str) -> None:
    """Raise if the caller may not use one of the backups that were taken at these times."""
    if any(map(_hides(view, app), times)):
        raise refusal(app, action)


def refusal(app: str, action: str) -> ClusterError:
    return PermissionDenied(
        f"this backup is from before app {app} was created, so it may be of an earlier app with"
        f" that name. An admin can {action} it"
    ).with_code(ErrorCode.NEEDS_ADMIN)


def visible_states(view: View, app: str, volumes: Iterable[VolumeBackup]) -> list[VolumeBackup]:
    """Leave out an earlier app's last backup. Its restore test may quote its data."""
    is_hidden = _hides(view, app)
    return [_without_last(v) if v.last_at and is_hidden(v.last_at) else v for v in volumes]


def _without_last(volume: VolumeBackup) -> VolumeBackup:
    if volume.state in (BackupState.OK, BackupState.DAMAGED):
        message = "its first backup is still to come"
        volume = replace(volume, state=BackupState.WAITING, message=message)
    return replace(
        volume, last_at=None, verified_at=None, method="", size=0, added=0, restore_test=None
    )
