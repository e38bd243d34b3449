"""Doubts the backups of restored data on which a service has failed, until it works. Pure.

Without the doubt, these backups would count as good ones, and displace those that are.
"""

from collections.abc import Collection
from datetime import datetime

from msgspec.structs import replace

from manager.backup.volumes.coverage import AppVolume
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.view import View, is_stopped
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.changes import Change, Update
from shoal.model.defaults import update_rule
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import Service

_KEPT_SNAPSHOTS = 20


def restore_doubt(view: View, volume: AppVolume, now: datetime) -> str:
    """Return the doubt about a backup that begins now, or ""."""
    check = view.keyed(RestoreCheck, volume.app)
    names = check.failed_on.get(volume.name, ()) if check is not None else ()
    for service in filter(None, map(view.service_named, names)):
        if not _works(view, service, now):
            return f"service {service.spec.name} failed on this data after its restore"
    return ""


def failed_snapshots(view: View, volume: AppVolume) -> tuple[str, ...]:
    """Return the restored snapshots on which the volume's services have failed."""
    check = view.keyed(RestoreCheck, volume.app)
    return check.failed_snapshots.get(volume.name, ()) if check is not None else ()


def with_verdict(
    check: RestoreCheck, volume: RestoredVolume, failed: Collection[str]
) -> RestoreCheck:
    """Return the record with the services that have failed on a restored volume, if any."""
    name = volume.name
    if not failed:
        return _without_failures(check, name)
    # COMPAT(stored 0.6): A manager before 0.7 removed a volume only from `failed_on`.
    earlier = check.failed_snapshots.get(name, ()) if name in check.failed_on else ()
    snapshots = tuple(dict.fromkeys((*earlier, volume.snapshot)))[-_KEPT_SNAPSHOTS:]
    return replace(
        check,
        failed_on={**check.failed_on, name: tuple(sorted(failed))},
        failed_snapshots={**check.failed_snapshots, name: snapshots},
    )


def trusting(view: View, volume: AppVolume) -> list[Change]:
    """Return the change after a backup without that doubt, so that no later one gets it."""
    check = view.keyed(RestoreCheck, volume.app)
    if check is None or volume.name not in check.failed_on:
        return []
    return [Update(_without_failures(check, volume.name))]


def _without_failures(check: RestoreCheck, volume: str) -> RestoreCheck:
    failed_on = {name: users for name, users in check.failed_on.items() if name != volume}
    snapshots = {name: ids for name, ids in check.failed_snapshots.items() if name in failed_on}
    return replace(check, failed_on=failed_on, failed_snapshots=snapshots)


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
