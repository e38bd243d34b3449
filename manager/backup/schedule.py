"""Sets, removes and triggers the backup schedule."""

from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.backup.status import replacing
from manager.backup.volumes.selection import deselecting, requesting_all
from manager.orchestration.orchestrator.cron_jobs import why_no_schedule
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.backup import (
    SCHEDULED,
    BackupSchedule,
    Credentials,
    Destination,
    ScheduleRequest,
)
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import InvalidArgument, NotFound

MAX_KEPT = 10_000
_MAX_REQUEST_BYTES = 512 << 10


def set_schedule(view: View, request: ScheduleRequest, sealer: Sealer, now: datetime) -> Group:
    """Store a schedule. The first backup is due now, to reveal a bad destination."""
    _check(request, now)
    identity = BackupSchedule.id_for(SCHEDULED)
    sealed = sealer.seal(msgspec.json.encode(request.credentials), identity)
    schedule = BackupSchedule(
        id=identity,
        created_at=now,
        updated_at=now,
        spec=request.spec,
        sealed=sealed,
        due_at=now,
    )
    change = replacing(view.keyed(BackupSchedule, SCHEDULED), schedule)
    return Group((change, *requesting_all(view, now)), "schedule set")


def remove_schedule(view: View) -> Group:
    return Group(
        (*map(Delete, view.all_keyed(BackupSchedule)), *deselecting(view)), "schedule removed"
    )


def run_now(view: View, now: datetime) -> Group:
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    if schedule is None:
        raise NotFound("there is no backup schedule: set one with `shoal backup schedule`")
    due = replace(schedule, due_at=min(schedule.due_at, now), error="")
    return Group((Update(due), *requesting_all(view, now)), "backup requested")


def check_passphrase(credentials: Credentials) -> None:
    if not credentials.passphrase:
        raise InvalidArgument("a backup needs a passphrase", field="Passphrase")


def _check(request: ScheduleRequest, now: datetime) -> None:
    spec = request.spec
    if len(msgspec.json.encode(request)) > _MAX_REQUEST_BYTES:
        raise InvalidArgument(f"a schedule has {_MAX_REQUEST_BYTES} bytes at most")
    if why := why_no_schedule(spec.cron, now):
        raise InvalidArgument(why, field="Spec.Cron")
    if not 1 <= spec.keep <= MAX_KEPT:
        raise InvalidArgument(
            f"keep 1 to {MAX_KEPT} backups, not {spec.keep}", field="Spec.Keep"
        )
    check_destination(spec.destination, request.credentials)


def check_destination(destination: Destination, credentials: Credentials) -> None:
    from shoal.common.backup import s3  # imported late, with its XML parser

    check_passphrase(credentials)
    if s3.is_url(location := destination.location):
        s3.check_settings(destination, credentials)
    elif not location.startswith("/") or not location.isprintable():
        raise InvalidArgument(
            f"{location!r} is neither an absolute path on the managers nor s3://BUCKET/PATH",
            field="Spec.Destination.Location",
        )
