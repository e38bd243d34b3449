"""Starts and cancels the restore of an app, and reports its progress."""

from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.backup.volume_restore.failures import cancelling, requesting
from manager.backup.volume_restore.holds import holds_of
from manager.backup.volume_restore.restore_plan import Restoration, aftermath
from manager.control.operations import Operations
from manager.store.keyed_changes import put
from manager.view import View
from manager.volume_moves import new_hold
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.volume_backups import (
    RestoreRequest,
    RestoreState,
    RestoreStatus,
    app_command,
)
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.stored_causes import Why
from shoal.model.unfinished_restores import UnfinishedRestore
from shoal.model.volume_backups import AppRestore


def check_idle(view: View, app: str) -> None:
    if (restore := view.keyed(AppRestore, app)) is not None:
        restore.check_ended()


def start_restore(
    operations: Operations,
    app: str,
    request: RestoreRequest,
    restoration: Restoration,
    now: datetime,
) -> tuple[Group, RestoreStatus]:
    view, identity = operations.memory, AppRestore.id_for(app)
    check_idle(view, app)
    restore = AppRestore(
        id=identity,
        created_at=now,
        updated_at=now,
        app=app,
        from_app=request.from_app or app,
        run=operations.ids.new(),
        state=RestoreState.RUNNING,
        volumes=restoration.volumes,
        skip_backup=request.skip_backup,
        by_deployer=caller_is_limited(),
    )
    for name, (hold, _) in holds_of(restore, restore.volumes).items():
        new_hold(view, hold, name, now)  # refuses volumes that another command is copying
    if (source := request.source) is not None:
        sealed = operations.sealer.seal(msgspec.json.encode(source.credentials), identity)
        restore = replace(restore, destination=source.destination, sealed=sealed)
    changes = (put(view, restore), *requesting(view, restore, request))
    return Group(changes, "restore requested"), restore_status(restore)


def cancel_restore(view: View, app: str, now: datetime) -> Group:
    if (restore := view.keyed(AppRestore, app)) is None or restore.has_ended:
        return _dismiss_failure(view, app)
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
    changes = (Update(ended), *map(Delete, holds), *cancelling(view, restore))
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


def restore_status(restore: AppRestore) -> RestoreStatus:
    return RestoreStatus(
        id=restore.run,
        app=restore.app,
        state=RestoreState(restore.state),
        started_at=restore.created_at,
        steps=restore.steps,
        error=restore.error,
        undo=restore.undo,
        has_replaced_data=not restore.pending,
    )
