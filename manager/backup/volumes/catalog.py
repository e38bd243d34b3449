"""The tags of an app's snapshots, and the backups that they form. Pure.

The tags have all that a restore needs to know, so that it works without the cluster's store.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta

from msgspec import Struct

from manager.backup.volumes.coverage import FIRST_COPY, AppVolume
from shoal.common.backup.restic import Snapshot
from shoal.model.api.volume_backups import AppBackup, SavedVolume
from shoal.model.backups.volume_backups import DUMP
from shoal.model.volumes.snapshot_content import (
    BEFORE_RESTORE,
    COPY_OF_FAILED,
    DOUBT,
    MEMBER_IMAGE,
    MEMBER_OF,
)

_LONGEST_BACKUP = timedelta(hours=1)


class Saved(Struct, frozen=True, kw_only=True):
    """A snapshot of an app's volume. `run` is the ID of its `AppBackup`."""

    repository: str
    snapshot: str
    taken_at: datetime
    run: str
    reason: str
    copy: str
    mount: str
    node: str
    cluster: str
    method: str
    size: int
    is_anonymous: bool
    member_of: str = ""
    member_image: str = ""
    trigger: str = ""
    doubt: str = ""
    failed_snapshots: tuple[str, ...] = ()

    @property
    def is_replaced_data(self) -> bool:
        return self.reason == BEFORE_RESTORE


def run_id(at: datetime, reason: str) -> str:
    """Return the ID that the snapshots of one backup share; `at` is when it became due."""
    suffix = "-replaced" if reason == BEFORE_RESTORE else ""
    return f"{at.astimezone(UTC):%Y%m%d-%H%M%S}{suffix}"


def snapshot_tags(volume: AppVolume, cluster: str, run: str, reason: str) -> dict[str, str]:
    tags = {
        "app": volume.app,
        "copy": volume.copy,
        "volume": volume.volume,
        "mount": volume.mount,
        "node": volume.hostname,
        "cluster": cluster,
        "run": run,
        # Each value of `reason` has a retention of its own.
        "reason" if reason == BEFORE_RESTORE else "trigger": reason,
    }
    return {name: value for name, value in tags.items() if value}


def saved_of_app(app: str, repository: str, snapshots: Iterable[Snapshot]) -> Iterator[Saved]:
    for snapshot in snapshots:
        if (tags := snapshot.tags).get("app") == app:
            yield Saved(
                repository=repository,
                snapshot=snapshot.id,
                taken_at=snapshot.time.astimezone(UTC),
                run=tags.get("run") or run_id(snapshot.time, ""),
                reason=tags.get("reason") or tags.get("trigger", ""),
                trigger=tags.get("trigger", ""),
                copy=tags.get("copy", FIRST_COPY),
                mount=tags.get("mount", ""),
                node=tags.get("node", snapshot.hostname),
                cluster=tags.get("cluster", ""),
                method=tags.get("kind", ""),
                size=snapshot.size or 0,
                is_anonymous=tags.get("volume", repository) != repository,
                member_of=tags.get(MEMBER_OF, ""),
                member_image=tags.get(MEMBER_IMAGE, ""),
                doubt=tags.get(DOUBT, ""),
                failed_snapshots=tuple(tags.get(COPY_OF_FAILED, "").split()),
            )


def newest_backup(volume: AppVolume, snapshots: Iterable[Snapshot]) -> Saved | None:
    saved = saved_of_app(volume.app, volume.name, snapshots)
    own = (s for s in saved if s.copy == volume.copy and not s.is_replaced_data)
    return max(own, key=lambda s: s.taken_at, default=None)


def last_good(doubted: Saved, saved: Sequence[Saved]) -> Saved | None:
    """Return the newest earlier snapshot of the copy without a doubt or a failed restore."""
    failed = {snapshot for entry in saved for snapshot in entry.failed_snapshots}
    return _last_undoubted(doubted, (s for s in saved if s.snapshot not in failed))


def _last_undoubted(doubted: Saved, saved: Iterable[Saved]) -> Saved | None:
    own = (s for s in saved if (s.repository, s.copy) == (doubted.repository, doubted.copy))
    earlier = (s for s in own if s.taken_at < doubted.taken_at and not s.is_replaced_data)
    return max((s for s in earlier if not s.doubt), key=lambda s: s.taken_at, default=None)


def last_good_runs(saved: Sequence[Saved]) -> set[str]:
    """Return the IDs of the last good backups of each copy whose newest one has a doubt.

    A backup whose restore has failed is kept too, because the fault may be the image's.
    """
    newest = newest_of_each(entry for entry in saved if not entry.is_replaced_data)
    return {
        good.run
        for entry in newest
        if entry.doubt
        for good in (last_good(entry, saved), _last_undoubted(entry, saved))
        if good is not None
    }


def up_to(snapshots: Iterable[Saved], at: datetime | None) -> list[Saved]:
    """Return the snapshots that a restore to a time may use.

    In the middle of a backup, its dumps lack their files. An earlier dump then takes the place
    of each, unless the files came so much later that the user would lose many rows.
    """
    saved = list(snapshots)
    if at is None:
        return saved
    later = (s for s in saved if s.method != DUMP and at < s.taken_at <= at + _LONGEST_BACKUP)
    unfinished = {entry.run for entry in later}
    earlier = [entry for entry in saved if entry.taken_at <= at]
    whole = [s for s in earlier if s.method != DUMP or s.run not in unfinished]
    known = {(entry.repository, entry.copy) for entry in whole}
    return whole + [entry for entry in earlier if (entry.repository, entry.copy) not in known]


def newest_of_each(saved: Iterable[Saved]) -> list[Saved]:
    """Return the newest snapshot of each copy of each volume."""
    newest = {(s.repository, s.copy): s for s in sorted(saved, key=lambda s: s.taken_at)}
    return [newest[key] for key in sorted(newest)]


def app_backups(saved: Iterable[Saved]) -> list[AppBackup]:
    """Group snapshots into backups, the newest first.

    A backup has the time of its last snapshot, so that a restore to that time finds them all.
    """
    runs = defaultdict[str, list[Saved]](list)
    for entry in saved:
        runs[entry.run].append(entry)
    backups = (
        AppBackup(
            id=run,
            taken_at=max(entry.taken_at for entry in entries),
            reason=entries[-1].trigger or entries[-1].reason,
            volumes=tuple(
                SavedVolume(
                    volume=entry.repository,
                    node=entry.node,
                    snapshot=entry.snapshot,
                    method=entry.method,
                    size=entry.size,
                    doubt=entry.doubt,
                )
                for entry in newest_of_each(entries)
            ),
        )
        for run, entries in runs.items()
    )
    return sorted(backups, key=lambda backup: backup.taken_at, reverse=True)
