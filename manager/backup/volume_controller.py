"""The leader's controller that starts volume backups when due, restores and their tests."""

import asyncio
from collections import defaultdict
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
from manager.backup.volumes.admission import LONG_SECONDS, Turn
from manager.backup.volumes.backup_job import BackupJob
from manager.backup.volumes.coverage import AppVolume, all_volumes
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.joint_start import JointStart
from manager.backup.volumes.kept_uploads import work_changes
from manager.backup.volumes.leader_turns import LeaderTurns
from manager.backup.volumes.order import peers, waits_for_database
from manager.backup.volumes.rollout_backups import (
    advancing,
    is_due_anyway,
    noting_wait,
    unawaited,
)
from manager.backup.volumes.running_jobs import TEST, RunningJobs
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
from shoal.model.api.volume_backups import RestoreState
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.backup_or_restore import DataWork
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.backups.volume_backups import AppRestore, DatabaseBackup, VolumeBackupRecord
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.states import TaskState

HEAD_START = 5.0
"""The seconds for which a scheduled backup waits for the cluster's, and for one that has just
begun on its node. Each needs over 32 MB to open its key, and most have ended by then."""
MEMBERS_AT_ONCE = 9
"""The volumes of a member group exceed the limits of `admission`, to be read together."""
START_WAIT = timedelta(minutes=5)
"""How long a due backup waits for other members, and for a starting task, whose database cannot
be dumped yet."""
RESTORE_SHOWN_FOR = timedelta(days=1)
_START_POLL_SECONDS = 2.0


class VolumeBackups:
    """Runs one job at a time for each repository. A restore goes before a backup.

    A restore test only reads, so nothing waits for it: a restore cancels it, and a backup runs
    beside it but deletes nothing.
    """

    def __init__(self, tools: JobTools, jobs: Jobs) -> None:
        self._tools = tools
        self._view = tools.memory
        self._jobs = jobs
        self._running = RunningJobs(tools.memory, jobs)
        self._thinnings = defaultdict[str, Thinning](Thinning)
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._turns = LeaderTurns(tools.memory, tools.operations.me)
        self._tests = RestoreTests(tools)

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
        tested = self._running.tested
        goes_on = tested is not None and any(_is_same(tested, v) for v in tests)
        switches = {record.job: record.app for record in due_switches(view)}
        keys = {*(v.key for v in able), *(r.run for r in restores), *switches}
        self._running.cancel_all_but(keys | {TEST} if goes_on else keys)
        for restore in restores:
            self._jobs.start(restore.run, partial(self._restore, restore))
        for job, app in switches.items():
            self._jobs.start(job, partial(Switches(self._tools, app, job).run, self._locked))
        if changes := list(self._abandoned_backups(able)):
            await self._write(changes)
            return 0.0
        if schedule is None:
            return LONGEST_SLEEP if view.all_keyed(AppRestore) else None
        return await self._start_jobs(schedule, able, tests, now)

    async def _start_jobs(
        self,
        schedule: Schedule,
        volumes: Sequence[AppVolume],
        tests: Sequence[AppVolume],
        now: datetime,
    ) -> float:
        """Start what may run, and store what rollouts wait for. Return the seconds to sleep."""
        waits = {
            restore.app: f"the restore of app {restore.app}"
            for restore in self._view.all_keyed(AppRestore)
            if not restore.has_ended
        }
        seconds = min([LONGEST_SLEEP, *self._start_due(schedule, volumes, now, waits)])
        until_long = (LONG_SECONDS - turn.age for turn in self._running.backups)
        seconds = min([seconds, *(left for left in until_long if left > 0)])
        changes = [
            change
            for work in self._view.all_keyed(DataWork)
            for change in noting_wait(
                self._view,
                work.app,
                "" if self._running.serves_rollout_of(work.app) else waits.get(work.app),
                now,
            )
        ]
        if cancelled := self._running.take_cancelled():
            # A cleanup keeps its `started_at`, by which it is resumed.
            keys = (t.volume.key for t in cancelled if not (t.is_cleanup or t.is_test))
            records = (self._view.keyed(VolumeBackupRecord, key) for key in keys)
            changes += (Update(replace(r, started_at=None)) for r in records if r is not None)
        else:
            self._start_test(tests)
        if changes:
            await self._write(changes)
        return 0.0 if changes or cancelled else seconds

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
        ready = (v for v in due if not self._running.wait_of(Turn(volume=v, is_test=True)))
        if self._running.tested is None and (volume := next(ready, None)) is not None:
            self._running.start_test(volume, partial(self._tests.run, volume))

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
        yield from work_changes(view, covered, self._jobs.running, now)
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

    def _start_due(
        self,
        schedule: Schedule,
        volumes: Sequence[AppVolume],
        now: datetime,
        waits: dict[str, str],
    ) -> Iterator[float]:
        """Start awaited backups, then the longest due; yield the seconds until the next.

        `waits` gets, by app, what its first due backup waits for.
        """
        view = self._view
        records = {volume: record_of(view, volume.key, now) for volume in volumes}
        times = {
            v: next_backup_at(view, schedule, record, now) for v, record in records.items()
        }
        for volume in sorted(volumes, key=lambda v: (not awaited_work(view, v.app), times[v])):
            if times[volume] > now and records[volume].started_at is None:
                yield (times[volume] - now).total_seconds()
            elif self._is_held(volume):
                waits.setdefault(volume.app, f"a move or restore of volume {volume.name}")
            elif times[volume] > now:
                self._resume_cleanup(schedule, volume, now)
            elif (wait := self._running.wait_of_backup(volume)) and wait.gives_way is None:
                waits.setdefault(volume.app, wait.reason)
            elif (seconds := self._head_start(schedule, volume, records[volume], now)) > 0:
                yield seconds
            elif waits_for_database(view, volume, times, now):
                continue
            elif not (together := self._starting_with(schedule, volume, times, now)):
                waits.setdefault(volume.app, f"the start of a task with volume {volume.name}")
                yield _START_POLL_SECONDS
            elif wait and wait.gives_way:
                self._running.cancel(wait.gives_way)
                return  # or another backup would take the place
            else:
                self._start(schedule, together, max(map(times.__getitem__, together)))

    def _resume_cleanup(self, schedule: Schedule, volume: AppVolume, now: datetime) -> None:
        start = JointStart([volume.key], now)
        self._running.resume_cleanup(volume, partial(self._back_up, schedule, volume, start))

    def _head_start(
        self, schedule: Schedule, volume: AppVolume, record: VolumeBackupRecord, now: datetime
    ) -> float:
        """Return how long a due backup still waits for others; never if a user waits for it."""
        if is_requested(schedule, record):
            return 0.0
        ages = [t.age for t in self._running.backups if t.volume.node_id == volume.node_id]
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
        busy = {turn.volume.name for turn in self._running.backups}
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
            job = partial(self._back_up, schedule, volume, start)
            self._running.start_backup(volume, job, group=volumes[0].key if volumes[1:] else "")

    def _is_starting(self, volume: AppVolume) -> bool:
        return any(
            task.desired_state is TaskState.RUNNING and task.status.state < TaskState.RUNNING
            for task in users_of(self._view, (volume.volume,), volume.node_id)
        )

    def _is_held(self, volume: AppVolume) -> bool:
        held = [name for hold in self._view.all_keyed(VolumeHold) for name in hold.volumes]
        return volume.volume in (*held, *switching_volumes(self._view))

    async def _back_up(self, schedule: Schedule, volume: AppVolume, start: JointStart) -> None:
        def is_being_tested() -> bool:
            return (tested := self._running.tested) is not None and tested.name == volume.name

        async with self._locked({volume.name}):
            thinning = self._thinnings[volume.key]
            job = BackupJob(
                self._tools, schedule, volume, start, self._turns, is_being_tested, thinning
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
