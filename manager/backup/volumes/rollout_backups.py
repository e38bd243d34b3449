"""Requests the backups that rollouts wait for, and collects their snapshots. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.history.version_backups import keeping
from manager.backup.take_over import PAUSED, paused_place
from manager.backup.volumes.coverage import AppVolume, uncovered_data, volumes_of_app
from manager.backup.volumes.status import (
    followed_backup,
    next_backup_at,
    record_of,
    schedule_of,
)
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.app_policies.restores import has_replaced_data, running_restore
from manager.state.data_locks import awaited_work
from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.backup_or_restore import BackupRule, DataWork, KeptSnapshot, Stage
from shoal.model.backups.volume_backups import BackupOrder, VolumeBackupRecord
from shoal.model.backups.volume_jobs import BackedUp
from shoal.model.changes import Change, Update
from shoal.model.volumes.locations import NodeVolumes


class _Coverage(NamedTuple):
    """The volumes that a rollout's backup saves, and a warning for the data that it cannot."""

    volumes: list[AppVolume]
    gaps: list[str]


def why_no_backup(view: View, app: str) -> str:
    """Return why an app's data cannot be backed up now, apart from excluded data; or ""."""
    volumes, gaps = _coverage(view, app)
    return gaps[0] if gaps else _obstacle(view, app, volumes)


def _coverage(view: View, app: str) -> _Coverage:
    gaps = [
        f"no backup covers {data.mount} of service {data.service}: use a local volume, or"
        " exclude it with the label shoal.backup.exclude"
        for data in uncovered_data(view, view.services_of_app(app))
    ]
    volumes = []
    for volume in volumes_of_app(view, app):
        if volume.is_excluded:
            continue
        if _is_gone(view, volume):
            gaps.append(
                f"no backup covers volume {volume.name}: it has gone from {volume.hostname}"
            )
        else:
            volumes.append(volume)
    return _Coverage(volumes, gaps)


def _is_gone(view: View, volume: AppVolume) -> bool:
    """Whether it was deleted. A down or removed node can come back with its data."""
    if replicated(view, (volume.volume,)) or is_lost(view.node(volume.node_id)):
        return False
    known = view.keyed(NodeVolumes, volume.node_id)
    if known is None or volume.name != volume.volume:  # no node reports anonymous volumes
        return False
    is_missing = known.report.lacks(volume.volume) and volume.volume not in known.report.other
    # The report may be older than a new volume.
    return is_missing and not users_of(view, (volume.volume,), volume.node_id)


def _obstacle(view: View, app: str, volumes: Sequence[AppVolume]) -> str:
    if not volumes:
        return ""
    if (schedule := schedule_of(view)) is None or not schedule.covers(app):
        return (
            f"no backup schedule covers app {app}: an admin sets one with"
            " `shoal backup schedule WHEN --to PLACE --volumes`"
        )
    if paused_place(view) is not None:
        return PAUSED
    restore = running_restore(view, app)
    if restore is not None and not has_replaced_data(restore):  # else the backup waits for it
        return f"a restore of app {app} is {restore.state}"
    lost = (volume for volume in volumes if is_lost(view.node(volume.node_id)))
    return next((_absence(view, volume) for volume in lost), "")


def _absence(view: View, volume: AppVolume) -> str:
    node = f"node {volume.hostname}, which has volume {volume.name},"
    if view.node(volume.node_id) is not None:
        return f"{node} is down"
    restore = app_command("restore", volume.app, ("--lost",))
    return f"{node} was removed; `{restore}` restores the volume on another node"


def _awaiting(view: View, app: str) -> DataWork | None:
    work = awaited_work(view, app)
    return work if work is not None and work.stage is Stage.BACKUP else None


def _order(work: DataWork) -> BackupOrder:
    return BackupOrder(at=work.requested_at or work.created_at)


def is_for_rollout(view: View, record: VolumeBackupRecord) -> bool:
    """Whether a rollout has requested the volume's backup."""
    work = view.keyed(DataWork, record.app)
    return work is not None and record.order == _order(work)


def advancing(view: View, app: str, now: datetime) -> tuple[Change, ...]:
    """Return the changes that request the missing snapshots, or end the wait for them."""
    if (work := _awaiting(view, app)) is None:
        return ()
    volumes, gaps = _coverage(view, app)
    if gaps and work.rule is BackupRule.REQUIRED:
        return (Update(work.after_backup(gaps[0])),)
    if reason := _obstacle(view, app, volumes):
        return (Update(work.after_backup(reason)),)
    records = {volume: record_of(view, volume.key, now) for volume in volumes}
    if missing := [record for v, record in records.items() if _snapshot(work, v) is None]:
        order = _order(work)
        return tuple(put(view, replace(r, order=order)) for r in missing if r.order is None)
    if any(followed_backup(view, record, now) for record in records.values()):
        return ()  # files that were read before a dump are read again
    done = replace(work.after_backup(), warnings=(*work.warnings, *gaps))
    return Update(done), *keeping(view, app, work.backup, now)


def noting_wait(view: View, app: str, reason: str | None, now: datetime) -> tuple[Change, ...]:
    """Return the change that stores what a rollout's backup waits for.

    `reason` is empty while the backup runs, and None between two of its volumes.
    """
    if (work := _awaiting(view, app)) is None or reason is None:
        return ()
    noted = replace(work, waits_for=reason, began_at=work.began_at or (None if reason else now))
    return (Update(noted),) if noted != work else ()


def unawaited(view: View) -> Iterator[VolumeBackupRecord]:
    """Yield the records whose backup was requested for a rollout that waits no longer.

    A dump that went on would block the migration, or fail when its database is replaced.
    """
    for record in view.all_keyed(VolumeBackupRecord):
        if is_for_rollout(view, record) and _awaiting(view, record.app) is None:
            yield record


def is_due_anyway(view: View, record: VolumeBackupRecord, now: datetime) -> bool:
    """Whether a backup is due without its request: a cancelled one would only start over."""
    schedule, unrequested = schedule_of(view), replace(record, order=None)
    return schedule is not None and next_backup_at(view, schedule, unrequested, now) <= now


def _snapshot(work: DataWork, volume: AppVolume) -> KeptSnapshot | None:
    own = (s for s in work.backup.snapshots if (s.name, s.copy) == (volume.name, volume.copy))
    return next(own, None)


def kept_snapshot(volume: AppVolume, done: BackedUp, run: str, at: datetime) -> KeptSnapshot:
    return KeptSnapshot(
        name=volume.name,
        copy=volume.copy,
        snapshot=done.snapshot,
        run=run,
        taken_at=at,
        method=done.content.kind,
        size=done.size,
    )


class AwaitedBackup:
    """Reports a backup to the rollout that has waited for it from its start to its end."""

    def __init__(self, view: View, volume: AppVolume, begun: VolumeBackupRecord) -> None:
        self._view = view
        self._volume = volume
        work = _awaiting(view, volume.app)
        self._rollout = (
            work.rollout if work and (begun.order or _snapshot(work, volume)) else ""
        )

    @property
    def is_awaited(self) -> bool:
        return self._work() is not None

    def _work(self) -> DataWork | None:
        work = _awaiting(self._view, self._volume.app)
        return work if work is not None and work.rollout == self._rollout else None

    def saving(self, done: BackedUp, run: str, at: datetime, storage: str) -> list[Change]:
        if done.dump_error:
            return self.failing(done.dump_error)
        if done.is_torn:  # a rollback could not rely on it
            return self.failing(done.doubts[0])
        if (work := self._work()) is None:
            return []
        volume, earlier = self._volume, _snapshot(work, self._volume)
        others = (s for s in work.backup.snapshots if s != earlier)
        snapshots = (*others, kept_snapshot(volume, done, run, at))
        backup = replace(work.backup, storage=storage, snapshots=snapshots)
        doubts = (f"the backup of volume {volume.name}: {doubt}" for doubt in done.doubts)
        return [Update(replace(work, backup=backup, warnings=(*work.warnings, *doubts)))]

    def failing(self, error: str) -> list[Change]:
        work = self._work()
        return (
            [Update(work.after_backup(f"volume {self._volume.name}: {error}"))] if work else []
        )
