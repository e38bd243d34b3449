"""Finds the backups that a change of the schedule would delete. That needs consent.

The measure is the last retention at the same destination. If that is not known, as for the
repositories of another cluster, every backup that would be deleted counts.
"""

from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import asdict

from manager.backup import retentions
from manager.backup.storage.repository import WrongPassphrase
from manager.backup.storage.repository_retention import expired
from manager.backup.take_over import own_backups_since
from manager.backup.volumes.storages import Storages, read_snapshots
from manager.state.view import View
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.passphrases import FormerSchedule
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Destination, LastBackup
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.volumes.retention import Retention

TimesAt = Callable[[BackupSource], Awaitable[Sequence[datetime]]]
"""Returns the times of the cluster's backup files at a place."""

_MOST_NAMED = 10


class Pruning(Struct, frozen=True, kw_only=True):
    """The parts of a new retention that may delete more than the destination's last one.

    `keep` and `volumes` are None if they cannot; `last_keep` and `last_volumes` if unknown.
    """

    destination: Destination
    keep: int | None
    last_keep: int | None
    volumes: Retention | None
    last_volumes: Retention | None

    @property
    def is_possible(self) -> bool:
        return self.keep is not None or self.volumes is not None

    @property
    def shortened(self) -> list[str]:
        """Name the backups that only the last retention keeps, whether or not they exist."""
        lost = []
        if self.keep is not None and self.last_keep is not None:
            lost.append(f"the cluster's backups beyond the newest {self.keep}")
        if self.volumes is not None and self.last_volumes is not None:
            lost += (
                f"{period} backups of volumes beyond the newest {getattr(self.volumes, period)}"
                for period in _longer_periods(self.last_volumes, self.volumes)
            )
        return lost


def pruning_of(
    view: View, destination: Destination, keep: int, volumes: Retention | None
) -> Pruning:
    """Compare a retention with the last one. `volumes` is None if none are backed up."""
    last = retentions.last_at(view, destination)
    last_volumes = last.volumes if last else None
    keeps_files = keep >= last.keep if last else not _has_had_schedule(view)
    keeps_volumes = volumes and last_volumes and not _longer_periods(last_volumes, volumes)
    return Pruning(
        destination=destination,
        keep=None if keeps_files else keep,
        last_keep=last.keep if last else None,
        volumes=None if keeps_volumes else volumes,
        last_volumes=last_volumes,
    )


def _has_had_schedule(view: View) -> bool:
    # COMPAT(stored 0.3): A schedule that it turned off has left only its `LastBackup`.
    kinds = (BackupSchedule, FormerSchedule, LastBackup)
    return any(view.keyed(kind, SCHEDULED) is not None for kind in kinds)


def _longer_periods(last: Retention, new: Retention) -> dict[str, int]:
    return {name: count for name, count in asdict(last).items() if count > getattr(new, name)}


class Losses:
    """Reads a destination, which only the leader can do for a directory."""

    def __init__(self, view: View, storages: Storages, times_at: TimesAt) -> None:
        self._view = view
        self._storages = storages
        self._times_at = times_at

    async def of(self, pruning: Pruning, source: BackupSource, now: datetime) -> list[str]:
        """Describe the backups that would be deleted. Raise if a new place cannot be read."""
        try:
            files = await self._of_files(pruning, source, now)
            return [*files, *await self._of_volumes(pruning, source, now)]
        except ClusterError as error:
            place = source.destination.location
            if shortened := pruning.shortened:
                return [*shortened, f"their number is unknown, as {place} fails: {error}"]
            if pruning.keep is None and not self._view.all_keyed(BackupSchedule):
                return []  # volumes are selected after the schedule, and that reads it again
            raise FailedPrecondition(
                f"nothing was changed, because {place} cannot be checked for backups that the"
                f" schedule would delete: {error}"
            ) from error

    async def _of_files(
        self, pruning: Pruning, source: BackupSource, now: datetime
    ) -> list[str]:
        if (keep := pruning.keep) is None:
            return []
        since, last = own_backups_since(self._view), pruning.last_keep
        times = await self._times_at(source)
        count = sum(time <= now and (since is None or time >= since) for time in times)
        if count <= keep:
            return []
        place, before = source.destination.location, f" (was --keep {last})" if last else ""
        return [f"all but the newest {keep} of {count} cluster backups in {place}{before}"]

    async def _of_volumes(
        self, pruning: Pruning, source: BackupSource, now: datetime
    ) -> list[str]:
        if (retention := pruning.volumes) is None:
            return []
        async with self._storages.open(source) as repositories:
            found, errors = await read_snapshots(repositories, await repositories.volumes())
        last, before = pruning.last_volumes, ""
        if last is not None:
            periods = (f"{name}={n}" for name, n in _longer_periods(last, retention).items())
            before = f" (was --retention {','.join(periods)})"
        losses = []
        for name, snapshots in sorted(found.items()):
            lost = {snapshot.id for snapshot in expired(snapshots, retention, now)}
            lost -= {
                snapshot.id for snapshot in (expired(snapshots, last, now) if last else ())
            }
            if lost:
                losses.append(
                    f"{len(lost)} of {len(snapshots)} backups of volume {name}{before}"
                )
        losses += (
            f"an unknown number of backups of volume {name}, which cannot be listed: {error}"
            for name, error in sorted(errors.items())
            if not isinstance(error, WrongPassphrase)  # the schedule cannot prune it either
        )
        if len(losses) > _MOST_NAMED + 1:
            losses[_MOST_NAMED:] = [f"backups of {len(losses) - _MOST_NAMED} more volumes"]
        return losses
