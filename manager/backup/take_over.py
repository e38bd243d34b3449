"""What a cluster that was created from a backup leaves to the old one. Pure."""

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.backup.storage_names import storage_name
from manager.state.pauses import PAUSES
from manager.state.view import View
from shoal.model.backups.take_over import (
    PENDING,
    TAKE_OVER_COMMAND,
    PendingTakeOver,
    TakenOver,
    TakeOverStatus,
)
from shoal.model.changes import Change, Update
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Destination
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names, utc_text

OTHER_PLACE_COMMAND = "shoal backup schedule --to PLACE"
PAUSED = (
    "backups are paused, because this cluster was created from a backup and only reads the old"
    f" cluster's place. If the old cluster is gone, an admin runs `{TAKE_OVER_COMMAND}`. For a"
    f" rehearsal or a clone, choose an empty place with `{OTHER_PLACE_COMMAND}`"
)
_NAMES_SHOWN = 5


def is_read_only(view: View, destination: Destination) -> bool:
    """Whether a place may be the old cluster's."""
    pending = view.keyed(PendingTakeOver, PENDING)
    return pending is not None and storage_name(destination) not in pending.own_places


def check_writable(view: View, destination: Destination) -> None:
    if is_read_only(view, destination):
        raise FailedPrecondition(f"nothing was written: {PAUSED}")


def check_not_paused(view: View) -> None:
    if paused_place(view) is not None:
        raise FailedPrecondition(PAUSED)


def paused_place(view: View) -> Destination | None:
    """Return the schedule's place, if backups to it are paused."""
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    place = schedule.spec.destination if schedule is not None else None
    return place if place is not None and is_read_only(view, place) else None


def unpruned_since(view: View) -> datetime | None:
    """Return since when a restored cluster deletes no backups; None if it does."""
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    return schedule.restored_at if schedule is not None else None


def paused_work(view: View, *, names_place: bool = True) -> list[str]:
    """Name what is paused in a cluster that awaits the take-over."""
    place, work = paused_place(view), list[str]()
    for row in PAUSES:
        if names := sorted(map(row.name, row.subjects(view))):
            listed = first_names(names, _NAMES_SHOWN)
            work.append(row.line.format(s="s" * (len(names) > 1), names=listed))
    if place is not None:
        work.insert(0, f"backups to {place.location}" if names_place else "backups")
    return work or ["cron jobs and heartbeats, of which there are none yet"]


def take_over_status(view: View, warnings: Sequence[str] = ()) -> TakeOverStatus:
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        if unpruned_since(view) is None:
            return TakeOverStatus()
        return TakeOverStatus(is_pending=True, paused=("the deletion of expired backups",))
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


def noting_places(view: View, unused: Destination | None) -> tuple[Change, ...]:
    """Return the changes to write when the schedule is replaced or removed.

    `unused` is its new place, if no backup of the cluster is there.
    """
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        return ()
    left = paused_place(view)
    old = {*pending.old_places, *([storage_name(left)] if left else [])}
    own = {*pending.own_places, *([storage_name(unused)] if unused else [])} - old
    noted = replace(pending, old_places=tuple(sorted(old)), own_places=tuple(sorted(own)))
    return (Update(noted),) if noted != pending else ()


def own_backups_since(view: View) -> datetime | None:
    """Return the last restore or take-over: earlier backups are those of another cluster."""
    cluster, taken = view.cluster(), view.keyed(TakenOver, SCHEDULED)
    times = (cluster.forced_at if cluster else None, taken.created_at if taken else None)
    return max(filter(None, times), default=None)
