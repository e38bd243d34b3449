"""The leader's controller that starts volume backups when due, restores and their tests."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import datetime, timedelta
from functools import partial

from msgspec.structs import replace

from manager.backup.due import LONGEST_SLEEP
from manager.backup.restore_tests import RestoreTests
from manager.backup.take_over import paused_place
from manager.backup.volume_restore.restore_job import RestoreJob
from manager.backup.volume_restore.switch_job import Switches, due_switches
from manager.backup.volumes.backup_job import BackupJob
from manager.backup.volumes.coverage import AppVolume, all_volumes
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.joint_start import JointStart
from manager.backup.volumes.order import peers, waits_for_database
from manager.backup.volumes.rollout_backups import advancing, is_due_anyway, unawaited
from manager.backup.volumes.status import (
    Schedule,
    is_requested,
    next_backup_at,
    record_of,
    schedule_of,
)
from manager.backup.volumes.thinning import Thinning
from manager.orchestration.controller_runner import Jobs
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.data_locks import awaited_work
from manager.state.keyed_changes import insert
from manager.volumes.moves import switching_volumes
from shoal.common.clock import monotonic
from shoal.model.api.volume_backups import RestoreState
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.data_work import DataWork
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.backups.volume_backups import AppRestore, DatabaseBackup, VolumeBackupRecord
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.states import TaskState

AT_ONCE, AT_ONCE_ON_A_NODE = 4, 2
HEAD_START = 5.0
"""The seconds for which a scheduled backup waits for the cluster's, and for one that has just
begun on its node. Each needs over 32 MB to open its key, and most have ended by then."""
MEMBERS_AT_ONCE = 9
"""The volumes of a member group exceed the limits above, to be read at the same time."""
START_WAIT = timedelta(minutes=5)
"""How long a due backup waits for other members, and for a starting task, whose database cannot
be dumped yet."""
RESTORE_SHOWN_FOR = timedelta(days=1)
_START_POLL_SECONDS = 2.0
_TEST = "restore test"
"""The key of its job, so that only one runs."""


class VolumeBackups:
    """Runs one job at a time for each repository. A restore goes before a backup.

    A restore test only reads, so nothing waits for it: a restore cancels it, and a backup runs
    beside it but deletes nothing.
    """

    def __init__(self, tools: JobTools, jobs: Jobs) -> None:
        self._tools = tools
        self._view = tools.memory
        self._jobs = jobs
        self._backups: dict[str, AppVolume] = {}
        self._begun: dict[str, float] = {}
        self._thinnings = defaultdict[str, Thinning](Thinning)
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._marking = asyncio.Lock()
        self._tests = RestoreTests(tools)
        self._tested: AppVolume | None = None

    async def reconcile(self) -> float | None:
        view, now = self._view, self._tools.clock.now()
        volumes, schedule = all_volumes(view), schedule_of(view)
        covered = [v for v in volumes if schedule is not None and schedule.backs_up(v)]
        if changes := list(self._record_changes(volumes, covered, now)):
            await self._write(changes)
            return 0.0
        for key in self._thinnings.keys() - {volume.key for volume in covered}:
            del self._thinnings[key]
        if await self._serve_rollouts(now):
            return 0.0
        restores = [restore for restore in view.all_keyed(AppRestore) if not restore.has_ended]
        reserved = {name for restore in restores for name in _repositories(restore)}
        is_paused = paused_place(view) is not None
        able = [
            volume
            for volume in covered
            if volume.name not in reserved and not is_lost(view.node(volume.node_id))
            if not is_paused
        ]
        tests = self._due_tests(covered, restores, now)
        goes_on = self._tested is not None and any(_is_same(self._tested, v) for v in tests)
        switches = {record.job: record.app for record in due_switches(view)}
        keys = {*(v.key for v in able), *(r.run for r in restores), *switches}
        self._cancel_all_but(keys | {_TEST} if goes_on else keys)
        for restore in restores:
            self._jobs.start(restore.run, partial(self._restore, restore))
        for job, app in switches.items():
            self._jobs.start(job, partial(Switches(self._tools, app, job).run, self._locked))
        if changes := list(self._abandoned_backups(able)):
            await self._write(changes)
            return 0.0
        if schedule is None:
            return LONGEST_SLEEP if view.all_keyed(AppRestore) else None
        seconds = min([LONGEST_SLEEP, *self._start_due(schedule, able, now)])
        self._start_test(tests)
        return seconds

    async def _serve_rollouts(self, now: datetime) -> bool:
        """Request, complete and cancel the backups of rollouts. Return whether any was due."""
        steps = [
            advancing(self._view, work.app, now) for work in self._view.all_keyed(DataWork)
        ]
        for record in unawaited(self._view):
            withdrawn = replace(record, order=None)
            if not is_due_anyway(self._view, record, now):
                withdrawn = replace(withdrawn, started_at=None)
                if (key := record.id.partition("/")[2]) in self._jobs.running:
                    self._jobs.cancel(key)
            steps.append((Update(withdrawn),))
        if groups := [
            Group(changes, "backup before a rollout") for changes in steps if changes
        ]:
            await self._tools.commit.write(groups)
        return bool(groups)

    async def _write(self, changes: Sequence[Change]) -> None:
        await self._tools.commit.write_each("track volume backups", changes)

    def _abandoned_backups(self, able: Sequence[AppVolume]) -> Iterator[Change]:
        """End the backups that were cancelled, and that no leader will resume for now.

        Reboots wait for a backup as long as it has `started_at`.
        """
        resumed = {VolumeBackupRecord.id_for(volume.key) for volume in able}
        for record in self._view.all_keyed(VolumeBackupRecord):
            if record.started_at is not None and record.id not in resumed:
                yield Update(replace(record, started_at=None))

    def _due_tests(
        self, volumes: Sequence[AppVolume], restores: Sequence[AppRestore], now: datetime
    ) -> list[AppVolume]:
        """Return the due tests that take neither a repository nor a disk from a restore."""
        reserved = {name for restore in restores for name in _repositories(restore)}
        running = (restore for restore in restores if restore.state == RestoreState.RUNNING)
        nodes = {volume.node_id for restore in running for volume in restore.volumes}
        due = self._tests.due(volumes, now)
        return [v for v in due if v.name not in reserved and v.node_id not in nodes]

    def _start_test(self, due: Sequence[AppVolume]) -> None:
        """Start a test in a repository that no backup may be pruning."""
        busy = {volume.name for volume in self._backups.values()}
        ready = (volume for volume in due if volume.name not in busy)
        if self._tested is None and (volume := next(ready, None)) is not None:
            self._tested = volume
            self._jobs.start(_TEST, partial(self._tests.run, volume))

    def _record_changes(
        self, volumes: Sequence[AppVolume], covered: Sequence[AppVolume], now: datetime
    ) -> Iterator[Change]:
        view, keys = self._view, {VolumeBackupRecord.id_for(v.key) for v in volumes}
        for volume in covered:
            if view.keyed(VolumeBackupRecord, volume.key) is None:
                yield insert(record_of(view, volume.key, now))
        for record in view.all_keyed(VolumeBackupRecord):
            if record.id not in keys and not self._is_needed(record, now):
                yield Delete(record)
        for finding in (*view.all_keyed(BackupDoubt), *view.all_keyed(RestoreTestRecord)):
            if view.keyed(VolumeBackupRecord, finding.id.partition("/")[2]) is None:
                yield Delete(finding)
        yield from (
            Delete(d) for d in view.all_keyed(DatabaseBackup) if keys.isdisjoint(d.followers)
        )
        for restore in view.all_keyed(AppRestore):
            if restore.has_ended and now - restore.updated_at > RESTORE_SHOWN_FOR:
                yield Delete(restore)

    def _is_needed(self, record: VolumeBackupRecord, now: datetime) -> bool:
        """Whether the record of a volume that no task uses says where its data came from."""
        if (origin := record.origin) is None or self._view.node(origin.node_id) is None:
            return False
        is_new = record.is_restored and now - (record.ended_at or now) < START_WAIT
        return is_new or not report_of(self._view, origin.node_id).lacks(origin.volume)

    def _cancel_all_but(self, keys: set[str]) -> None:
        for key in self._jobs.running:
            if key not in keys:
                self._jobs.cancel(key)
        running = set(self._jobs.running)
        self._backups = {key: v for key, v in self._backups.items() if key in running}
        self._begun = {key: self._begun[key] for key in self._backups}
        if _TEST not in running:
            self._tested = None

    def _start_due(
        self, schedule: Schedule, volumes: Sequence[AppVolume], now: datetime
    ) -> Iterator[float]:
        """Start awaited backups, then the longest due; yield the seconds until the next."""
        view = self._view
        records = {volume: record_of(view, volume.key, now) for volume in volumes}
        times = {
            v: next_backup_at(view, schedule, record, now) for v, record in records.items()
        }
        for volume in sorted(volumes, key=lambda v: (not awaited_work(view, v.app), times[v])):
            if times[volume] > now and records[volume].started_at is None:
                yield (times[volume] - now).total_seconds()
            elif not self._has_room(volume) or self._is_held(volume):
                continue
            elif times[volume] > now:  # only its cleanup was interrupted
                self._start(schedule, [volume], now)
            elif (seconds := self._head_start(schedule, volume, records[volume], now)) > 0:
                yield seconds
            elif not waits_for_database(view, volume, times, now):
                if together := self._starting_with(schedule, volume, times, now):
                    self._start(schedule, together, max(map(times.__getitem__, together)))
                else:
                    yield _START_POLL_SECONDS

    def _head_start(
        self, schedule: Schedule, volume: AppVolume, record: VolumeBackupRecord, now: datetime
    ) -> float:
        """Return how long a due backup still waits for others; never if a user waits for it."""
        if is_requested(schedule, record):
            return 0.0
        on_node = (v.key for v in self._backups.values() if v.node_id == volume.node_id)
        ages = [monotonic() - self._begun[key] for key in on_node]
        ages.append((now - schedule.cluster.due_at).total_seconds())
        return max((HEAD_START - age for age in ages if age >= 0), default=0.0)

    def _starting_with(
        self,
        schedule: Schedule,
        volume: AppVolume,
        times: Mapping[AppVolume, datetime],
        now: datetime,
    ) -> list[AppVolume]:
        """Return a due volume with those of its member group; nothing if they should wait."""
        is_asked_for = is_requested(schedule, record_of(self._view, volume.key, now))
        soon = now if is_asked_for else max(now, times[volume] + START_WAIT)
        others = peers(self._view, volume, [v for v, time in times.items() if time <= soon])
        busy = {other.name for other in self._backups.values()}
        is_patient = now - times[volume] < START_WAIT
        awaited = [volume, *(other for other in others if other.name not in busy)]
        ready = [
            other
            for other in awaited
            if times[other] <= now and not self._is_held(other)
            if not (now - times[other] < START_WAIT and self._is_starting(other))
        ]
        return [] if is_patient and ready != awaited else ready[:MEMBERS_AT_ONCE]

    def _start(self, schedule: Schedule, volumes: Sequence[AppVolume], due: datetime) -> None:
        start = JointStart((volume.key for volume in volumes), due)
        for volume in volumes:
            self._backups[volume.key] = volume
            self._begun[volume.key] = monotonic()
            self._jobs.start(volume.key, partial(self._back_up, schedule, volume, start))

    def _is_starting(self, volume: AppVolume) -> bool:
        return any(
            task.desired_state is TaskState.RUNNING and task.status.state < TaskState.RUNNING
            for task in users_of(self._view, (volume.volume,), volume.node_id)
        )

    def _is_held(self, volume: AppVolume) -> bool:
        held = [name for hold in self._view.all_keyed(VolumeHold) for name in hold.volumes]
        return volume.volume in (*held, *switching_volumes(self._view))

    def _has_room(self, volume: AppVolume) -> bool:
        running = self._backups.values()
        on_node = Counter(other.node_id for other in running)[volume.node_id]
        is_free = all(other.name != volume.name for other in running)
        return is_free and len(running) < AT_ONCE and on_node < AT_ONCE_ON_A_NODE

    async def _back_up(self, schedule: Schedule, volume: AppVolume, start: JointStart) -> None:
        def is_being_tested() -> bool:
            return self._tested is not None and self._tested.name == volume.name

        async with self._locked({volume.name}):
            thinning = self._thinnings[volume.key]
            job = BackupJob(
                self._tools, schedule, volume, start, self._marking, is_being_tested, thinning
            )
            await job.run()

    async def _restore(self, restore: AppRestore) -> None:
        async with self._locked(_repositories(restore)):
            await RestoreJob(self._tools, restore).run()

    @asynccontextmanager
    async def _locked(self, repositories: set[str]) -> AsyncIterator[None]:
        """Wait until the repositories' other jobs have ended, also the cancelled ones."""
        async with AsyncExitStack() as stack:
            for name in sorted(repositories):
                await stack.enter_async_context(self._locks[name])
            yield


def _is_same(one: AppVolume, other: AppVolume) -> bool:
    return (one.key, one.node_id) == (other.key, other.node_id)


def _repositories(restore: AppRestore) -> set[str]:
    return {name for volume in restore.volumes for name in (volume.repository, volume.name)}
