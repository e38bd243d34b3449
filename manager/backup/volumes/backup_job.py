"""Backs up one volume, then verifies and thins its repository when that is due."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import datetime, timedelta
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backup.due import UPKEEP, due_at, next_time
from manager.backup.storage.checks import Checks
from manager.backup.storage.repositories import Repositories
from manager.backup.storage.repository import Repository
from manager.backup.storage.repository_retention import REQUESTED, expired
from manager.backup.storage.verification_rounds import bytes_per_check, noting_size
from manager.backup.take_over import unpruned_since
from manager.backup.volumes.catalog import (
    last_good_runs,
    newest_backup,
    run_id,
    saved_of_app,
    snapshot_tags,
)
from manager.backup.volumes.coverage import AppVolume, all_volumes, volumes_of_app
from manager.backup.volumes.failed_data import (
    check_not_emptied,
    failed_snapshots,
    restore_doubt,
    trusting,
)
from manager.backup.volumes.job_tools import MAX_MESSAGE, JobTools, failure_text
from manager.backup.volumes.joint_start import JointStart
from manager.backup.volumes.kept_uploads import KeptUploads
from manager.backup.volumes.leader_turns import LeaderTurns
from manager.backup.volumes.order import followers, is_database, member_group
from manager.backup.volumes.other_files import with_other_files
from manager.backup.volumes.restore_test_state import doubt_of, failed_test
from manager.backup.volumes.rollout_backups import AwaitedBackup, is_for_rollout
from manager.backup.volumes.status import (
    Schedule,
    followed_backup,
    is_requested,
    last_backup,
    may_fall_back,
    next_backup_at,
    record_of,
    schedule_of,
)
from manager.backup.volumes.storages import read_saved
from manager.backup.volumes.thinning import Thinning
from manager.state.keyed_changes import delete, edit, put
from manager.state.view import View, primary_of
from shoal.common.aio.copy_watch import CopyWatch, begin_counting, unmeasured
from shoal.common.backup.restic import Snapshot
from shoal.common.backup.storage_full import StorageFull
from shoal.common.clock import monotonic
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.backups.take_over import TakenOver
from shoal.model.backups.volume_backups import (
    DUMP,
    DatabaseBackup,
    FinishedBackup,
    VolumeBackupRecord,
    VolumeOrigin,
    VolumeSchedule,
)
from shoal.model.backups.volume_jobs import BackedUp
from shoal.model.changes import Change, Update
from shoal.model.cluster_backups import MANUAL, SCHEDULED
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.formats.wording import utc_text
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.shoal_labels import abandoned_hosts
from shoal.model.volumes.copy_progress import CopyKind
from shoal.model.volumes.snapshot_content import (
    BEFORE_UPDATE,
    COPY_OF_FAILED,
    DOUBT,
    MEMBER_IMAGE,
    MEMBER_OF,
)

_log = structlog.get_logger(__name__)

_CLEANUP_CAN_WAIT = timedelta(days=1)


class _Paused(FailedPrecondition):
    """The volume is not the one that its backups came from."""


class BackupJob:
    """One attempt. Its record says how far it has come, so that a new leader can repeat it."""

    def __init__(
        self,
        tools: JobTools,
        schedule: Schedule,
        volume: AppVolume,
        start: JointStart,
        turns: LeaderTurns,
        is_being_tested: Callable[[], bool],
        thinning: Thinning,
    ) -> None:
        self._tools = tools
        self._schedule = schedule
        self._volume = volume
        self._start = start
        self._turns = turns
        self._is_being_tested = is_being_tested
        self._thinning = thinning
        self._now = tools.clock.now
        self._awaited = AwaitedBackup(tools.memory, volume, self._record)
        self._uploads = KeptUploads(tools, volume)

    @property
    def _record(self) -> VolumeBackupRecord:
        return record_of(self._tools.memory, self._volume.key, self._now())

    async def _store(self, **fields: object) -> None:
        await self._tools.update(
            VolumeBackupRecord, self._volume.key, lambda record: replace(record, **fields)
        )

    def _running(self, kind: CopyKind) -> AbstractAsyncContextManager[CopyWatch]:
        volume = self._volume
        return self._tools.copies.running(kind, app=volume.app, volume=volume.volume)

    async def _check(self, verify: Callable[[int], Awaitable[None]], turn: int) -> None:
        async with self._turns.upkeep(), self._running(CopyKind.CHECK):
            await verify(turn)

    async def run(self) -> None:
        begun = self._record
        await self._store(started_at=self._now())
        now = self._now()
        is_saved = next_backup_at(self._tools.memory, self._schedule, begun, now) > now
        if is_saved:
            self._start.leave(self._volume.key)
        if is_requested(self._schedule, begun):
            self._thinning.require()
        # The rollout also waits for the app's next volumes, which need this job's place.
        leaves_cleanup = (
            self._awaited.is_awaited
            and next_time(self._schedule.cluster.spec.cron, now) <= now + _CLEANUP_CAN_WAIT
        )
        try:
            async with self._running(CopyKind.BACKUP):
                await self._mark_storage()
                async with self._tools.storages.open(None) as repositories:
                    begun = await self._without_lost_results(repositories, begun)
                    repository = await repositories.open_or_create(self._volume.name)
                    if not is_saved:  # else the last leader was lost while it cleaned up
                        await self._back_up_or_make_room(repository, begun)
                        is_saved = True
                    if not leaves_cleanup:
                        await self._verify(repository)
                        await self._thin(repository)
        except Exception as error:  # noqa: BLE001 - stored, and the other volumes go on
            self._uploads.note_failure(error)
            self._start.leave(self._volume.key)
            text = failure_text(error)
            _log.warning("volume backup failed", volume=self._volume.key, reason=text)
            if is_saved:
                await self._store(warning=f"old backups were not deleted: {text}")
            else:
                is_paused, failures = isinstance(error, _Paused), begun.failures + 1
                await self._end(
                    begun,
                    lambda: [
                        *self._awaited.failing(text),
                        *self._uploads.failing(),
                    ],
                    error=text,
                    failures=failures,
                    is_paused=is_paused,
                )
        await self._store(started_at=None)

    async def _end(
        self,
        begun: VolumeBackupRecord,
        also: Callable[[], Sequence[Change]] = tuple,
        /,
        **fields: object,
    ) -> None:
        """Store an attempt's outcome. A request that came meanwhile is still to be served."""

        def ended(record: VolumeBackupRecord) -> VolumeBackupRecord:
            order = None if record.order == begun.order else record.order
            record = replace(record, order=order, round=self._schedule.volumes.round)
            return replace(record, ended_at=self._now(), **fields)

        def decide() -> list[Change]:
            record = self._tools.memory.keyed(VolumeBackupRecord, self._volume.key)
            return [] if record is None else [Update(ended(record)), *also()]

        await self._tools.commit.write_decided(
            f"progress of {VolumeBackupRecord.table}", decide
        )

    def _doubting(self, at: datetime, doubts: Sequence[str]) -> Sequence[Change]:
        """Return the change that stores a new backup's doubts, in place of the last one's."""
        view, key = self._tools.memory, self._volume.key
        if not doubts:
            return delete(view, BackupDoubt, key)
        reason = "; ".join(doubts)[:MAX_MESSAGE]
        return edit(view, BackupDoubt, key, self._now(), backup_at=at, reason=reason)

    async def _mark_storage(self) -> None:
        async with self._turns.marking:
            if (schedule := schedule_of(self._tools.memory)) is None or schedule.mark:
                return
            async with self._tools.storages.open(None) as repositories:
                mark = await repositories.mark()
            await self._tools.update(
                VolumeSchedule,
                SCHEDULED,
                lambda s: replace(s, mark=mark, marked_schedule=schedule.cluster.created_at),
            )

    async def _without_lost_results(
        self, repositories: Repositories, begun: VolumeBackupRecord
    ) -> VolumeBackupRecord:
        """Forget the backup and checks of a directory that an admin has replaced."""
        view, key = self._tools.memory, self._volume.key
        if not (is_requested(self._schedule, begun) and last_backup(view, self._volume)):
            return begun
        if self._volume.name in await repositories.volumes():
            return begun
        await self._tools.commit.write_decided(
            "backups are gone", lambda: delete(view, RestoreTestRecord, key)
        )
        await self._store(last=None)
        return replace(begun, last=None)

    async def _back_up_or_make_room(
        self, repository: Repository, begun: VolumeBackupRecord
    ) -> None:
        """Back up. A failure keeps the uploads, unless they are old or the storage is full."""
        try:
            await self._back_up(repository, begun)
        except _Paused:
            raise
        except ClusterError as error:
            self._uploads.note_failure(error)
            if isinstance(error, StorageFull) or self._uploads.have_expired:
                try:
                    await self._thin(repository, is_urgent=True)
                except ClusterError as second:
                    _log.warning("no room made", volume=self._volume.key, reason=str(second))
            raise

    async def _back_up(self, repository: Repository, begun: VolumeBackupRecord) -> None:
        tools, volume, began_at = self._tools, self._volume, self._now()
        check_not_emptied(tools.memory, volume)
        origin = await tools.node_volumes.origin(volume.node_id, volume.hostname, volume.volume)
        is_same_storage = (
            begun.last is not None and begun.last.storage == self._schedule.storage
        )
        await self._check_origin(repository, begun, origin, is_same_storage=is_same_storage)
        run = self._run_of(begun)
        doubt = restore_doubt(tools.memory, volume, began_at)
        tags = self._tags(run, doubt)
        resumes = await self._uploads.begin(repository, is_tested=self._is_being_tested())
        with unmeasured():
            await self._start.wait(volume.key)
        started = monotonic()
        begin_counting(begun.last.size if begun.last else None)  # a dump has no other total
        done = await tools.node_jobs.back_up(
            volume.node_id,
            volume.volume,
            repository,
            tags,
            falls_back=may_fall_back(tools.memory, self._schedule, volume, began_at),
            is_retry=begun.failures > 0,
            resumes=resumes,
        )
        seconds = monotonic() - started
        self._note_snapshot(done, doubt)
        last = FinishedBackup(
            at=began_at,
            storage=self._schedule.storage,
            method=done.content.kind,
            size=done.size,
            added=done.added,
        )
        saving = partial(self._awaited.saving, done, run.run, began_at, last.storage)
        unverified = {"verified_at": None, "damage": "", "unverified_since": None}
        await self._end(
            begun,
            lambda: [
                *self._doubting(began_at, (*done.doubts, doubt) if doubt else done.doubts),
                *(() if doubt else trusting(tools.memory, volume)),
                *self._leading(run, done),
                *self._uploads.finishing(seconds),
                *(saving() if run.is_requested else ()),  # retention keeps no other
            ],
            last=last,
            origin=origin,
            error=done.dump_error[:MAX_MESSAGE],
            failures=begun.failures + 1 if done.dump_error else 0,
            is_paused=False,
            is_restored=False,
            warning="; ".join(done.warnings)[:MAX_MESSAGE],
            **({} if is_same_storage else unverified),
        )

    def _note_snapshot(self, done: BackedUp, doubt: str) -> None:
        """Log a new snapshot, and count it towards the next thinning."""
        key = self._volume.key
        _log.info("volume backed up", volume=key, size=done.size, added=done.added)
        self._thinning.count_backup(done.size)
        if done.doubts or doubt:
            self._thinning.require()
        if done.dump_error:
            _log.warning("volume backup failed", volume=key, reason=done.dump_error)

    async def _check_origin(
        self,
        repository: Repository,
        begun: VolumeBackupRecord,
        origin: VolumeOrigin,
        *,
        is_same_storage: bool,
    ) -> None:
        is_known = (is_same_storage or begun.is_restored) and _continues(
            self._tools.memory, self._volume, begun, origin
        )
        if not is_known and not (begun.order and begun.order.fresh):
            await self._check_displaces_nothing(repository, origin)

    def _tags(self, run: DatabaseBackup, doubt: str) -> dict[str, str]:
        tags = snapshot_tags(self._volume, self._tools.cluster_id, run.run, run.reason)
        tags |= REQUESTED if run.is_requested else {}
        tags |= {DOUBT: doubt} if doubt else {}
        if doubt and (failed := failed_snapshots(self._tools.memory, self._volume)):
            tags[COPY_OF_FAILED] = " ".join(failed)
        return tags | self._member_tags()

    def _run_of(self, begun: VolumeBackupRecord) -> DatabaseBackup:
        """Return the backup that the snapshot belongs to. Files join that of their database."""
        reason = MANUAL if begun.order is not None else SCHEDULED
        if is_for_rollout(self._tools.memory, begun):
            reason = BEFORE_UPDATE
        own = DatabaseBackup(
            id=DatabaseBackup.id_for(self._volume.app),
            run=run_id(self._start.due, reason),
            reason=reason,
            is_requested=is_requested(self._schedule, begun),
        )
        followed = followed_backup(self._tools.memory, begun, self._now())
        if followed is None or (own.is_requested and own.run != followed.run):
            return own
        return followed

    def _leading(self, run: DatabaseBackup, done: BackedUp) -> list[Change]:
        """Return the change that makes the app's files due after the backup of a database."""
        view, volume, now = self._tools.memory, self._volume, self._now()
        is_snapshot = primary_of(view, volume.volume) is not None and is_database(view, volume)
        if done.content.kind != DUMP and not done.dump_error and not is_snapshot:
            return []
        later = followers(view, self._schedule, volume, now, is_requested=run.is_requested)
        if not (ids := tuple(later)):
            return []
        return [put(view, replace(run, created_at=now, updated_at=now, followers=ids))]

    def _member_tags(self) -> dict[str, str]:
        view = self._tools.memory
        group = member_group(view, self._volume)
        if group is None or (service := view.service_named(group.services[0])) is None:
            return {}
        return {MEMBER_OF: group.name, MEMBER_IMAGE: image_of(service.spec).partition("@")[0]}

    async def _check_displaces_nothing(
        self, repository: Repository, origin: VolumeOrigin
    ) -> None:
        """Refuse to make a new, empty volume the newest backup of a lost or deleted one."""
        if (newest := newest_backup(self._volume, await repository.snapshots())) is None:
            return
        is_own = newest.cluster == self._tools.cluster_id
        if is_own and origin.created_at <= newest.taken_at:
            return
        whose = "an earlier volume" if is_own else "another cluster"
        raise _Paused(f"its backups up to {utc_text(newest.taken_at)} are of {whose}")

    async def _verify(self, repository: Repository) -> None:
        record = self._record
        checks = Checks(
            record.verified_at, record.verifications, record.damage, record.unverified_since
        )
        if checks.is_due(self._now()):
            view = self._tools.memory
            copies = sum(volume.name == self._volume.name for volume in all_volumes(view))
            verify = partial(repository.verify, most_bytes=bytes_per_check(view, copies))
            checks = await checks.after(partial(self._check, verify), self._tools.clock)
            warning = f"not verified: {checks.obstacle}" if checks.obstacle else record.warning
            await self._store(
                verified_at=checks.verified_at,
                verifications=checks.passes,
                damage=checks.damage[:MAX_MESSAGE],
                unverified_since=checks.unverified_since,
                warning=warning[:MAX_MESSAGE],
            )
            if not checks.obstacle:
                await self._note_size(repository)

    async def _note_size(self, repository: Repository) -> None:
        """Store the size from which the status computes the length of a round of checks."""
        view = self._tools.memory
        size = await repository.data_size()
        names = {volume.name for volume in all_volumes(view)}
        await self._tools.commit.write_decided(
            "size of a repository",
            lambda: noting_size(view, self._volume.name, size, names, self._now()),
        )

    async def _thin(self, repository: Repository, *, is_urgent: bool = False) -> None:
        record, now = self._record, self._now()
        if unpruned_since(self._tools.memory):
            return
        is_unverified = record.damage or record.unverified_since
        if is_unverified or self._is_being_tested() or self._has_failed_test():
            self._thinning.require()
            return  # an old backup may be the only intact one
        is_due = due_at(UPKEEP, record.pruned_at or record.created_at, now) <= now
        prunes = is_urgent or (is_due and not self._uploads.are_kept_in_repository)
        if not (
            prunes or self._has_other_volumes() or self._thinning.is_due(self._schedule, now)
        ):
            return
        self._thinning.require()
        snapshots = await repository.snapshots()
        old = expired(snapshots, self._schedule.volumes.retention, now)
        if old and (kept := await self._last_good_runs(snapshots)):
            old = [snapshot for snapshot in old if snapshot.tags.get("run") not in kept]
        await repository.forget(with_other_files(old, snapshots, now))
        self._thinning.succeed(self._schedule, snapshots, now)
        if prunes:
            async with self._turns.upkeep(), self._running(CopyKind.CLEANUP):
                await repository.prune()
            await self._store(pruned_at=now)
            await self._uploads.forget()

    def _has_other_volumes(self) -> bool:
        """Then each backup thins: else a restore could take a dump, and much older files."""
        volumes = volumes_of_app(self._tools.memory, self._volume.app)
        return sum(map(self._schedule.backs_up, volumes)) > 1

    async def _last_good_runs(self, snapshots: Sequence[Snapshot]) -> set[str]:
        """Return the last good backups of all the app's volumes, which stay whole."""
        view, app = self._tools.memory, self._volume.app
        own = last_good_runs(list(saved_of_app(app, self._volume.name, snapshots)))
        others = (
            volume for volume in volumes_of_app(view, app) if volume.key != self._volume.key
        )
        doubted = {v.name for v in others if doubt_of(view, v, last_backup(view, v))}
        if not doubted:
            return own
        async with self._tools.storages.open(None) as repositories:
            return own | last_good_runs(await read_saved(repositories, app, doubted))

    def _has_failed_test(self) -> bool:
        """Whether any copy has. A mere doubt may last for good, and fill the storage."""
        view = self._tools.memory
        return any(
            failed_test(view, volume, last)
            for volume in all_volumes(view)
            if volume.name == self._volume.name and (last := last_backup(view, volume))
        )


def _continues(
    view: View, volume: AppVolume, record: VolumeBackupRecord, origin: VolumeOrigin
) -> bool:
    """Whether a volume is that of the record, or was moved here with its data."""
    if (before := record.origin) is None or before.volume != origin.volume:
        return False
    taken = view.keyed(TakenOver, SCHEDULED)
    if taken and record.last and record.last.at < taken.created_at and not record.is_restored:
        return False  # the record is of the old cluster's volume
    replicated = view.keyed(ReplicatedVolume, origin.volume)
    if replicated and record.last and replicated.created_at <= record.last.at:
        return True  # whichever copy is in use, and whenever that was made
    if before.node_id == origin.node_id:
        return before.created_at == origin.created_at
    if record.last is None or (record.is_restored and record.last.at < record.created_at):
        return False  # it was restored to a node that its service does not use
    services = filter(None, map(view.service_named, volume.services))
    abandoned = {host for service in services for host in abandoned_hosts(service.spec.labels)}
    return abandoned.isdisjoint((before.node_id.lower(), before.hostname.lower()))
