"""Answers "is this app being restored?". Pure."""

from manager.state.app_policies.service_data import mounts_volume
from manager.state.view import View, is_stopped
from shoal.model.api.volume_backups import RestoreState
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.versions import app_of
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.objects import Service
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def running_restore(view: View, app: str) -> AppRestore | None:
    """Return the app's restore unless it has ended. It may be waiting for a deploy."""
    restore = view.keyed(AppRestore, app)
    return restore if restore is not None and not restore.has_ended else None


def is_being_restored(view: View, app: str) -> bool:
    return running_restore(view, app) is not None


def check_of(view: View, restore: AppRestore) -> RestoreCheck | None:
    check = view.keyed(RestoreCheck, restore.app)
    return check if check is not None and check.run == restore.run else None


def has_replaced_data(restore: AppRestore) -> bool:
    """Whether it has only to start the app."""
    return restore.state == RestoreState.RUNNING and not restore.pending


def has_clients_to_restart(view: View, restore: AppRestore) -> bool:
    """A client that a user has stopped or removed gets no turn."""
    if not has_replaced_data(restore) or (check := check_of(view, restore)) is None:
        return False
    clients = filter(None, map(view.service_named, {*check.clients} - {*check.started}))
    return any(s.spec.name in check.held_back or not is_stopped(view, s) for s in clients)


def is_held_back(view: View, service: Service) -> bool:
    """Whether a restore starts the stopped service once its dependencies have started."""
    restore = running_restore(view, app_of(service.spec.labels))
    check = check_of(view, restore) if restore is not None else None
    names = check.held_back if check is not None else ()
    return service.spec.name in names and is_stopped(view, service)


def is_replacing_data(view: View, restore: AppRestore) -> bool:
    """Whether it has yet to replace data that a service could write before.

    No task starts on a volume that waits for its data.
    """
    unfinished = view.keyed(UnfinishedRestore, restore.app)
    empty = {volume.volume for volume in unfinished.empty} if unfinished is not None else ()
    return restore.state == RestoreState.RUNNING and any(
        mounts_volume(view, service, volume.volume)
        for volume in restore.pending
        if volume.volume not in empty
        for service in view.services_of_app(restore.app)
    )


def is_stopped_by_restore(view: View, service: Service) -> bool:
    """Whether a restore has stopped the service, and has yet to replace its data."""
    restore = running_restore(view, app_of(service.spec.labels))
    pending = restore.pending if restore is not None and _keeps_stopped(restore) else ()
    return any(mounts_volume(view, service, volume.volume) for volume in pending)


def has_services_stopped_by_restore(view: View, app: str) -> bool:
    """Whether a restore of the app, or of one of its volumes from a file, has stopped any."""
    if (restore := running_restore(view, app)) is not None:
        return _keeps_stopped(restore)
    held = [v for hold in view.all_keyed(VolumeHold) if not hold.source for v in hold.volumes]
    return any(
        may_be_same(volume, mount.source)
        for service in (view.services_of_app(app) if app and held else ())
        for mount in volume_mounts(service.spec)
        for volume in held
    )


def _keeps_stopped(restore: AppRestore) -> bool:
    return restore.has_stopped and restore.state == RestoreState.RUNNING
