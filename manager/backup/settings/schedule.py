"""Sets, removes and triggers the backup schedule."""

from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.backup import retentions
from manager.backup.cluster.requested_files import requesting
from manager.backup.storage_names import storage_name
from manager.backup.take_over import check_not_paused, noting_places, paused_place
from manager.backup.volumes.selection import deselecting, protection_changed, requesting_all
from manager.orchestration.services.cron_jobs import why_no_schedule
from manager.state.keyed_changes import delete, edit, put
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.api.schedule_changes import ScheduleChange
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.known_directories import KnownDirectories
from shoal.model.backups.take_over import PENDING, PendingTakeOver, TakenOver
from shoal.model.backups.verification import RepositorySizes, VerificationLimit
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.cluster_backups import (
    SCHEDULED,
    BackupSchedule,
    Credentials,
    Destination,
    LastBackup,
    ScheduleRequest,
    ScheduleSpec,
    is_s3_url,
)
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.volumes.retention import Retention, check_retention

MAX_KEPT = 10_000
NO_SCHEDULE = (
    "there is no backup schedule: set one with"
    " `shoal backup schedule WHEN --to PLACE --volumes`"
)
_MAX_VERIFY_LIMIT = 1 << 50
_MAX_REQUEST_BYTES = 512 << 10


def set_schedule(
    view: View,
    request: ScheduleRequest,
    sealer: Sealer,
    now: datetime,
    *,
    retention: Retention | None = None,
    accepts_place: bool = True,
) -> Group:
    """Store a schedule. The first backup is due now.

    `retention` is that of the volumes, if it changes too. Only a user who has named the
    destination `accepts_place`: otherwise it must still be the one with the earlier backups.
    """
    check_request(view, request, now)
    identity = BackupSchedule.id_for(SCHEDULED)
    sealed = sealer.seal(msgspec.json.encode(request.credentials), identity)
    before = view.keyed(BackupSchedule, SCHEDULED)
    schedule = BackupSchedule(
        id=identity,
        created_at=now if accepts_place or before is None else before.created_at,
        updated_at=now,
        spec=request.spec,
        sealed=sealed,
        due_at=now,
        no_volumes=before is not None and before.no_volumes,
    )
    if before and storage_name(before.spec.destination) == storage_name(
        request.spec.destination
    ):
        schedule = replace(schedule, restored_at=before.restored_at)
    has_moved = before is not None and before.spec.destination != request.spec.destination
    former = retentions.remembering(view) if has_moved else ()
    requests = requesting_all(view, now, retention)
    return Group((put(view, schedule), *requests, *former), "schedule set")


def forgetting_results(view: View) -> list[Change]:
    """Return the changes that keep one destination's results from being shown for the next.

    The results of volumes and of checks name their destination themselves.
    """
    changes = [*delete(view, LastBackup, SCHEDULED)]
    for images in view.all_keyed(ImageBackup):
        unsaved = tuple(sorted({*images.stored, *images.unsaved}))
        changes.append(Update(replace(images, stored=(), unsaved=unsaved, error="")))
    definitions = view.all_keyed(DefinitionBackup)
    changes += (Update(replace(record, saved_at=None)) for record in definitions)
    return changes


def merged(view: View, stored: BackupSource | None, change: ScheduleChange) -> ScheduleRequest:
    """Complete a change with the stored schedule, whose place and keys are `stored`."""
    if change.verify_limit is not None and not 0 < change.verify_limit <= _MAX_VERIFY_LIMIT:
        raise InvalidArgument(
            "the limit of checks is a size above 0 and up to 1 PB, such as 5GB",
            field="VerifyLimit",
        )
    before = view.keyed(BackupSchedule, SCHEDULED)
    if before is None or stored is None:
        if change.cron is None or change.destination is None:
            raise NotFound(NO_SCHEDULE)
        keep = retentions.unchanged_keep(view, change.destination)
        spec = ScheduleSpec(cron=change.cron, destination=change.destination, keep=keep)
        credentials = change.credentials
    else:
        access = _access(stored, change)
        cron = before.spec.cron if change.cron is None else change.cron
        spec = replace(before.spec, cron=cron, destination=access.destination)
        credentials = access.credentials
    if change.keep is not None:
        spec = replace(spec, keep=change.keep)
    return ScheduleRequest(spec=spec, credentials=credentials)


def retention_after(
    view: View, destination: Destination, change: ScheduleChange
) -> Retention | None:
    """Return the retention of volumes after a change; None if none will be backed up."""
    if change.no_volumes and change.retention is not None:
        raise InvalidArgument("a retention cannot go with NoVolumes", field="Retention")
    retention = retentions.unchanged_retention(view, destination)
    if change.retention is None:
        return retention if view.all_keyed(VolumeSchedule) and not change.no_volumes else None
    retention = change.retention.applied_to(retention)
    check_retention(retention)
    return retention


def _access(stored: BackupSource, change: ScheduleChange) -> BackupSource:
    """Return the place and its keys. The stored S3 keys never go to another place."""
    old, new, given = stored.destination, change.destination, change.credentials
    new = new or old
    is_same_place = new.location.rstrip("/") == old.location.rstrip("/") and (
        new.endpoint.rstrip("/") in ("", old.endpoint.rstrip("/"))
    )
    passphrase = given.passphrase or stored.credentials.passphrase
    if is_same_place and not (given.access_key or given.secret_key):
        new = replace(old, region=new.region or old.region, ca=new.ca or old.ca)
        given = stored.credentials
    return BackupSource(destination=new, credentials=replace(given, passphrase=passphrase))


def retime(
    view: View, spec: ScheduleSpec, now: datetime, retention: Retention | None = None
) -> Group:
    """Change the time and what is kept. A change is backed up at once."""
    if (before := view.keyed(BackupSchedule, SCHEDULED)) is None:
        raise NotFound(NO_SCHEDULE)
    spec = replace(before.spec, cron=spec.cron, keep=spec.keep)
    volumes = view.keyed(VolumeSchedule, SCHEDULED)
    is_new_retention = volumes is not None and retention not in (None, volumes.retention)
    requests = requesting_all(view, now, retention) if is_new_retention else ()
    due = before.due_at if spec == before.spec and not requests else min(before.due_at, now)
    changed = replace(before, spec=spec, due_at=due, updated_at=now)
    return Group((Update(changed), *requests), "schedule changed")


def limit_checks(view: View, daily_bytes: int, now: datetime) -> Group:
    changes = edit(view, VerificationLimit, SCHEDULED, now, daily_bytes=daily_bytes)
    return Group(changes, "limit of checks set")


def remove_schedule(view: View) -> Group:
    kinds = (BackupSchedule, KnownDirectories, RepositorySizes, VerificationLimit)
    records = [record for kind in kinds for record in view.all_keyed(kind)]
    return Group(
        (
            *map(Delete, records),
            *deselecting(view),
            *noting_places(view, None),
            *retentions.remembering(view),
        ),
        "schedule removed",
    )


def run_now(view: View, now: datetime) -> Group:
    if not (due := protection_changed(view, now)):
        raise NotFound(NO_SCHEDULE)
    check_not_paused(view)
    return Group((*due, requesting(view), *requesting_all(view, now)), "backup requested")


def taking_over(view: View, now: datetime) -> Group:
    """End the pause of a cluster from a backup. Paused backups are due now, and not overdue."""
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    pruning: list[Change] = []
    if schedule is not None and schedule.restored_at is not None:
        pruning.append(Update(schedule := replace(schedule, restored_at=None)))
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        return Group(tuple(pruning), "taken over")
    changes = [
        Delete(pending),
        put(view, TakenOver(id=TakenOver.id_for(SCHEDULED), created_at=now)),
    ]
    if schedule is not None and paused_place(view) is not None:
        changes.append(Update(replace(schedule, due_at=now, updated_at=now, error="")))
        changes += requesting_all(view, now)
    else:
        changes += pruning
    return Group(tuple(changes), "taken over")


def check_passphrase(credentials: Credentials) -> None:
    if not credentials.passphrase:
        raise InvalidArgument("a backup needs a passphrase", field="Passphrase")


def check_request(view: View, request: ScheduleRequest, now: datetime) -> None:
    spec = request.spec
    if len(msgspec.json.encode(request)) > _MAX_REQUEST_BYTES:
        raise InvalidArgument(f"a schedule has {_MAX_REQUEST_BYTES} bytes at most")
    stored = view.keyed(BackupSchedule, SCHEDULED)
    is_new = stored is None or stored.spec.cron != spec.cron
    if is_new and (why := why_no_schedule(spec.cron, now)):
        raise InvalidArgument(why, field="Spec.Cron")
    if not 1 <= spec.keep <= MAX_KEPT:
        raise InvalidArgument(
            f"keep 1 to {MAX_KEPT} backups, not {spec.keep}", field="Spec.Keep"
        )
    check_destination(spec.destination, request.credentials)


def check_destination(destination: Destination, credentials: Credentials) -> None:
    from shoal.common.backup import s3  # imported late, with its XML parser

    check_passphrase(credentials)
    if is_s3_url(location := destination.location):
        s3.check_settings(destination, credentials)
    elif not location.startswith("/") or not location.isprintable():
        raise InvalidArgument(
            f"{location!r} is neither an absolute path on the managers nor s3://BUCKET/PATH",
            field="Spec.Destination.Location",
        )
