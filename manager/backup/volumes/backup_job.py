"""Makes one attempt to back up a volume, and stores its outcome."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backup.due import next_time
from manager.backup.storage.repositories import Repositories
from manager.backup.storage.repository import Repository
from manager.backup.storage.repository_retention import REQUESTED
from manager.backup.volumes.catalog import (
    run_id,
    snapshot_tags,
)
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.failed_data import (
    check_not_emptied,
    failed_snapshots,
    restore_doubt,
    trusting,
)
from manager.backup.volumes.job_tools import MAX_MESSAGE, JobRecord, JobTools, failure_text
from manager.backup.volumes.joint_start import JointStart
from manager.backup.volumes.kept_uploads import KeptUploads
from manager.backup.volumes.leader_turns import LeaderTurns
from manager.backup.volumes.order import followers, is_database, member_group
from manager.backup.volumes.repository_upkeep import RepositoryUpkeep
from manager.backup.volumes.rollout_backups import AwaitedBackup, is_for_rollout
from manager.backup.volumes.status import (
    Schedule,
    followed_backup,
    is_requested,
    last_backup,
    may_fall_back,
    next_backup_at,
    schedule_of,
)
from manager.backup.volumes.thinning import Thinning
from manager.backup.volumes.volume_origin import why_paused
from manager.state.keyed_changes import delete, edit, put
from manager.state.view import primary_of
from shoal.common.aio.copy_watch import begin_counting, unmeasured
from shoal.common.backup.storage_full import StorageFull
from shoal.common.clock import monotonic
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.backups.volume_backups import (
    DUMP,
    DatabaseBackup,
    FinishedBackup,
    VolumeBackupRecord,
    VolumeSchedule,
)
from shoal.model.backups.volume_jobs import BackedUp
from shoal.model.changes import Change, Update
from shoal.model.cluster_backups import MANUAL, SCHEDULED
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.formats.image_reference import without_digest
from shoal.model.volumes.copy_progress import CopyKind
from shoal.model.volumes.snapshot_content import (
    BEFORE_RESTORE,
    BEFORE_UPDATE,
    COPY_OF_FAILED,
    DOUBT,
    MEMBER_IMAGE,
    MEMBER_OF,
)

_log = structlog.get_logger(__name__)

_CLEANUP_CAN_WAIT = timedelta(days=1)


class BackupJob:
    """One attempt. Its record says how far it has come, so that a new leader can repeat it.

    A volume whose backups are paused is saved only for a rollout, and stays paused.
    """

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
        self._record = JobRecord(tools, volume.key)
        self._pause = ""
        self._awaited = AwaitedBackup(tools.memory, volume, self._record.read())
        self._uploads = KeptUploads(tools, volume)
        self._upkeep = RepositoryUpkeep(
            tools, schedule, volume, turns, is_being_tested, thinning, self._uploads
        )

    async def run(self) -> None:
        begun = self._record.read()
        await self._record.store(started_at=self._now())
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
            async with self._tools.copies.running(
                CopyKind.BACKUP, app=self._volume.app, volume=self._volume.volume
            ):
                await self._mark_storage()
                async with self._tools.storages.open(None) as repositories:
                    begun = await self._without_lost_results(repositories, begun)
                    repository = await repositories.open_or_create(self._volume.name)
                    if not is_saved:  # else the last leader was lost while it cleaned up
                        await self._back_up_or_make_room(repository, begun)
                        is_saved = True
                    if not (leaves_cleanup or self._record.read().is_paused):
                        await self._upkeep.verify(repository)
                        await self._upkeep.thin(repository)
        except Exception as error:  # noqa: BLE001 - stored, and the other volumes go on
            self._uploads.note_failure(error)
            self._start.leave(self._volume.key)
            text = failure_text(error)
            _log.warning("volume backup failed", volume=self._volume.key, reason=text)
            if is_saved:
                await self._record.store(warning=f"old backups were not deleted: {text}")
            else:
                await self._end(
                    begun,
                    lambda: [
                        *self._awaited.failing(text),
                        *self._uploads.failing(),
                    ],
                    error=self._pause or text,
                    failures=begun.failures + 1,
                    is_paused=bool(self._pause),
                )
        await self._record.store(started_at=None)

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
        await self._record.store(last=None)
        return replace(begun, last=None)

    async def _back_up_or_make_room(
        self, repository: Repository, begun: VolumeBackupRecord
    ) -> None:
        """Back up. A failure keeps the uploads, unless they are old or the storage is full."""
        try:
            await self._back_up(repository, begun)
        except ClusterError as error:
            self._uploads.note_failure(error)
            needs_room = isinstance(error, StorageFull) or self._uploads.have_expired
            if needs_room and not self._pause:
                try:
                    await self._upkeep.thin(repository, is_urgent=True)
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
        self._pause = await why_paused(
            tools, repository, volume, begun, origin, is_same_storage=is_same_storage
        )
        if self._pause and not self._awaited.is_awaited:
            raise FailedPrecondition(self._pause)
        run = self._run_of(begun)
        doubt = restore_doubt(tools.memory, volume, began_at)
        done, seconds = await self._save(repository, begun, self._tags(run, doubt), began_at)
        self._note_snapshot(done, doubt)
        last = FinishedBackup(
            at=began_at,
            storage=self._schedule.storage,
            method=done.content.kind,
            size=done.size,
            added=done.added,
        )
        saving = partial(self._awaited.saving, done, run.run, began_at, last.storage)
        if self._pause:
            await self._end(
                begun,
                lambda: [
                    *self._leading(run, done),
                    *self._uploads.finishing(seconds),
                    *saving(),
                ],
                error=self._pause,
                is_paused=True,
            )
            return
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

    async def _save(
        self,
        repository: Repository,
        begun: VolumeBackupRecord,
        tags: Mapping[str, str],
        began_at: datetime,
    ) -> tuple[BackedUp, float]:
        """Have the node save a snapshot. Also return the seconds that it took."""
        tools, volume = self._tools, self._volume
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
        return done, monotonic() - started

    def _note_snapshot(self, done: BackedUp, doubt: str) -> None:
        """Log a new snapshot, and count it towards the next thinning."""
        key = self._volume.key
        _log.info("volume backed up", volume=key, size=done.size, added=done.added)
        self._thinning.count_backup(done.size)
        if done.doubts or doubt:
            self._thinning.require()
        if done.dump_error:
            _log.warning("volume backup failed", volume=key, reason=done.dump_error)

    def _tags(self, run: DatabaseBackup, doubt: str) -> dict[str, str]:
        tags = snapshot_tags(self._volume, self._tools.cluster_id, run.run, run.reason)
        tags |= REQUESTED if run.is_requested else {}
        if self._pause:  # only its ID selects it, so it displaces no backup of the old volume
            tags["reason"] = BEFORE_RESTORE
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
        return {MEMBER_OF: group.name, MEMBER_IMAGE: without_digest(image_of(service.spec))}
