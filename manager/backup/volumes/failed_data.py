"""Doubts the backups of restored data on which a service has failed, until it works. Pure.

Without the doubt, these backups would count as good ones, and displace those that are.
"""

from datetime import datetime

from msgspec.structs import replace

from manager.backup.volumes.coverage import AppVolume
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.lifecycle.service_data import ran_before_restore
from manager.state.view import View, is_stopped
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change, Update
from shoal.model.defaults import update_rule
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import Service


def restore_doubt(view: View, volume: AppVolume, now: datetime) -> str:
    """Return the doubt about a backup that begins now, or ""."""
    check = view.keyed(RestoreCheck, volume.app)
    names = check.failed_on.get(volume.name, ()) if check is not None else ()
    for service in filter(None, map(view.service_named, names)):
        if not _works(view, service, now):
            return f"service {service.spec.name} failed on this data after its restore"
    return ""


def restored_snapshot(view: View, volume: AppVolume) -> str:
    """Return the snapshot that the app's last restore has put into the volume, or ""."""
    restore = view.keyed(AppRestore, volume.app)
    for restored in restore.volumes if restore is not None else ():
        if restored.is_done and (restored.name, restored.copy) == (volume.name, volume.copy):
            return restored.snapshot
    return ""


def trusting(view: View, volume: AppVolume) -> list[Change]:
    """Return the change after a backup without that doubt, so that no later one gets it."""
    check = view.keyed(RestoreCheck, volume.app)
    if check is None or volume.name not in check.failed_on:
        return []
    others = {name: users for name, users in check.failed_on.items() if name != volume.name}
    return [Update(replace(check, failed_on=others))]


def _works(view: View, service: Service, now: datetime) -> bool:
    tasks, monitor = readiness_of(view, service), update_rule(service.spec).monitor
    has_quit = tasks.completed and ran_before_restore(view, service)
    if is_stopped(view, service) or not tasks.is_ready or has_quit:
        return False
    return all(task.reported_at + monitor <= now for task in tasks.running)


def check_not_emptied(view: View, volume: AppVolume) -> None:
    """Refuse a volume that a failed restore has left empty: the next would take that backup."""
    record = view.keyed(UnfinishedRestore, volume.app)
    for empty in record.empty if record is not None else ():
        if (empty.volume, empty.node_id) == (volume.volume, volume.node_id):
            raise FailedPrecondition("it has no data until its restore has succeeded")
