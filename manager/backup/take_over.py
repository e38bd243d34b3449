"""What a cluster that was created from a backup leaves to the old one. Pure.

Work that two clusters must not both do asks `manager.view.awaits_take_over`, and has a line in
`paused_work`.
"""

from collections.abc import Sequence
from datetime import datetime

from manager.backup.storage_names import storage_name
from manager.view import View
from shoal.model.alerts import AlertChannel
from shoal.model.api.alerts import ChannelKind
from shoal.model.backup import SCHEDULED, BackupSchedule, Destination
from shoal.model.changes import Delete, Group
from shoal.model.defaults import job_schedule
from shoal.model.formats.wording import first_names, utc_text
from shoal.model.shoal_labels import AT_UPDATES
from shoal.model.take_over import PENDING, PendingTakeOver, TakeOverStatus

_NAMES_SHOWN = 5


def is_read_only(view: View, destination: Destination) -> bool:
    """Whether a place may be the old cluster's."""
    pending = view.keyed(PendingTakeOver, PENDING)
    return pending is not None and storage_name(destination) not in pending.own_places


def paused_place(view: View) -> Destination | None:
    """Return the schedule's place, if backups to it are paused."""
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    place = schedule.spec.destination if schedule is not None else None
    return place if place is not None and is_read_only(view, place) else None


def paused_work(view: View) -> list[str]:
    """Name what is paused in a cluster that awaits the take-over."""
    place = paused_place(view)
    jobs = [
        s.spec.name for s in view.services() if job_schedule(s.spec) not in ("", AT_UPDATES)
    ]
    beats = [c.name for c in view.all_keyed(AlertChannel) if c.kind == ChannelKind.HEARTBEAT]
    return [
        *([f"backups to {place.location}"] if place is not None else []),
        *_named("cron job", jobs),
        *_named("heartbeat", beats),
    ]


def _named(kind: str, names: Sequence[str]) -> list[str]:
    listed = first_names(sorted(names), _NAMES_SHOWN)
    return [f"{kind}{'s' * (len(names) > 1)} {listed}"] if names else []


def take_over_status(view: View, warnings: Sequence[str] = ()) -> TakeOverStatus:
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        return TakeOverStatus()
    return TakeOverStatus(
        is_pending=True,
        backup_taken_at=pending.backup_taken_at,
        paused=tuple(paused_work(view)),
        warnings=tuple(warnings),
    )


def newer_backups(pending: PendingTakeOver, place: str, times: Sequence[datetime]) -> list[str]:
    """Return a warning if the old cluster has written backups after the restored one."""
    if (newest := max(times, default=None)) is None or newest <= pending.backup_taken_at:
        return []
    meaning = (
        "The old cluster was running after this one was created: shut it down first"
        if newest > pending.created_at
        else "This cluster lacks the changes in between, and the old one may still be running"
    )
    restored = utc_text(pending.backup_taken_at)
    return [
        (
            f"{place} has a backup of {utc_text(newest)}, newer than the restored one of"
            f" {restored}. {meaning}"
        )
    ]


def taking_over(view: View) -> Group:
    return Group(tuple(map(Delete, view.all_keyed(PendingTakeOver))), "taken over")
