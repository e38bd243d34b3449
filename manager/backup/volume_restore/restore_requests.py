"""Starts and cancels the restore of an app, and reports its progress."""

from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.backup.volume_restore.clients import Clients
from manager.backup.volume_restore.failures import cancelling, requesting
from manager.backup.volume_restore.held_back import releasing, volume_users
from manager.backup.volume_restore.holds import holds_of
from manager.backup.volume_restore.restore_plan import Restoration, aftermath
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.app_policies.restores import check_of
from manager.state.app_policies.roles import Kind, role
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.data_locks import awaited_work, broken_swap, check_no_swap
from manager.state.keyed_changes import put
from manager.state.running_commands import admitting_restore, check_admitted
from manager.state.view import View
from manager.volumes.moves import new_hold
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.volume_backups import (
    RestoreRequest,
    RestoreState,
    RestoreStatus,
    app_command,
)
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.backup_or_restore import Stage
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.objects import Service
from shoal.model.rollouts import CommandKind
from shoal.model.stored_causes import Why, parse_cause


def check_idle(view: View, app: str) -> None:
    """Raise if a backup, or the restore of a command that also deploys, cannot begin now."""
    check_admitted(view, app, CommandKind.RELEASE)
    if (restore := view.keyed(AppRestore, app)) is not None:
        restore.check_ended()


def new_restore(
    view: View, app: str, run: str, volumes: tuple[RestoredVolume, ...], now: datetime
) -> AppRestore:
    """Return the caller's restore, unless another command is copying the volumes."""
    check_idle(view, app)
    restore = AppRestore(
        id=AppRestore.id_for(app),
        created_at=now,
        updated_at=now,
        app=app,
        from_app=app,
        run=run,
        state=RestoreState.RUNNING,
        volumes=volumes,
        by_deployer=caller_is_limited(),
    )
    for name, (hold, _) in holds_of(restore, volumes).items():
        new_hold(view, hold, name, now)
    return restore


def start_restore(
    operations: ClusterOperations,
    app: str,
    request: RestoreRequest,
    restoration: Restoration,
    now: datetime,
) -> tuple[Group, RestoreStatus]:
    view, identity = operations.memory, AppRestore.id_for(app)
    restore = new_restore(view, app, operations.ids.new(), restoration.volumes, now)
    restore = replace(
        restore, from_app=request.from_app or app, skip_backup=request.skip_backup
    )
    if (source := request.source) is not None:
        sealed = operations.sealer.seal(msgspec.json.encode(source.credentials), identity)
        restore = replace(restore, destination=source.destination, sealed=sealed)
    # A recovery gives an app its data on a new node, whatever deploy the backup has caught.
    kind = CommandKind.MOVE if restoration.clients is None else CommandKind.RESTORE
    admission = admitting_restore(view, app, restore.run, kind)
    changes = (put(view, restore), admission, *requesting(view, restore, request))
    if restoration.clients is not None:
        check = replace(
            new_check(view, restore, restoration.clients),
            is_partial=bool(request.volumes) or request.lost,
            skip_data_check=request.skip_data_check,
            delete_first=request.delete_first,
        )
        changes += (put(view, check),)
    return Group(changes, "restore requested"), restore_status(restore)


def new_check(view: View, restore: AppRestore, clients: Clients) -> RestoreCheck:
    earlier = view.keyed(RestoreCheck, restore.app)
    return RestoreCheck(
        id=RestoreCheck.id_for(restore.app),
        created_at=restore.created_at,
        run=restore.run,
        clients=clients.names,
        initiators=clients.initiators,
        servers=_servers(view, restore, clients),
        failed_on=earlier.failed_on if earlier is not None else {},
        failed_snapshots=earlier.failed_snapshots if earlier is not None else {},
    )


def _servers(view: View, restore: AppRestore, clients: Clients) -> tuple[str, ...]:
    # A young client may be a seed, which would repeat for ever if it could become no job.
    decided = (
        client.spec.name
        for client in filter(None, map(view.service_named, clients.names))
        if not role(view, client).kind.is_undecided
    )
    names = volume_users(view, restore).union(decided).difference(clients.initiators)
    return tuple(
        service.spec.name
        for service in view.services_of_app(restore.app)
        if service.spec.name in names
        if ran_before_restore(view, service) or _is_serving(view, service)
    )


def _is_serving(view: View, service: Service) -> bool:
    tasks = readiness_of(view, service)
    return bool(tasks.running or (tasks.coming and role(view, service).kind is Kind.SERVER))


def cancel_restore(view: View, app: str, now: datetime) -> Group:
    """End a restore, or a rollout's job on data. Or accept what a failed one has left."""
    restore, work = view.keyed(AppRestore, app), awaited_work(view, app)
    running = _cancel(view, restore, now) if restore and not restore.has_ended else None
    if work is not None and work.job:
        if work.has_begun_swapping:
            check_no_swap(view, app)
        failed = replace(work, stage=Stage.FAILED, error=Why.RESTORE_CANCELLED().text)
        return Group(
            (Update(failed), *(running.changes if running else ())), "restore cancelled"
        )
    if running is None and (broken := broken_swap(view, app)) is not None:
        return Group((Delete(broken),), "the present data is kept")
    return running or _dismiss_failure(view, app)


def _cancel(view: View, restore: AppRestore, now: datetime) -> Group:
    app = restore.app
    if restore.has_begun_swapping:
        raise Conflict(f"the restore of app {app} has begun to replace data: let it finish")
    ended = replace(
        restore,
        state=RestoreState.FAILED,
        error=Why.RESTORE_CANCELLED(detail=f". {aftermath(restore)}").text,
        sealed=b"",
        updated_at=now,
    )
    holds = filter(
        None, (view.keyed(VolumeHold, name) for name in holds_of(restore, restore.volumes))
    )
    starts = releasing(view, check_of(view, restore), now)
    changes = (Update(ended), *map(Delete, holds), *cancelling(view, restore), *starts)
    return Group(changes, "restore cancelled")


def _dismiss_failure(view: View, app: str) -> Group:
    if (record := view.keyed(UnfinishedRestore, app)) is None or record.failure is None:
        raise NotFound(f"no restore of app {app} is running")
    if record.empty:
        raise FailedPrecondition(
            f"the restore of app {app} has failed, and volume {record.empty[0].volume} has no"
            " data: restore it again, or start without the data:"
            f" {app_command('restore', app, ('--start-empty',))}"
        )
    return Group((Delete(record),), "the present data is kept")


def start_empty(view: View, app: str) -> Group:
    """Let the services start whose data a failed restore has not brought back."""
    check_idle(view, app)
    record = view.keyed(UnfinishedRestore, app)
    if record is None or not any(empty.has_failed for empty in record.empty):
        raise NotFound(f"no service of app {app} waits for the data of a failed restore")
    return Group((Delete(record),), "its services start with empty volumes")


def restore_status(restore: AppRestore, check: RestoreCheck | None = None) -> RestoreStatus:
    return RestoreStatus(
        id=restore.run,
        app=restore.app,
        state=RestoreState(restore.state),
        started_at=restore.created_at,
        steps=restore.steps,
        error=restore.error,
        undo=restore.undo,
        has_replaced_data=not restore.pending,
        failures=check.failures if check is not None and restore.error else (),
        is_cancelled=parse_cause(restore.error).kind is Why.RESTORE_CANCELLED,
    )
