"""The backups and the restore test that this leader runs, as the input of `admission`."""

from collections.abc import Collection

from msgspec import Struct

from manager.backup.volumes.admission import LONG_SECONDS, Turn, Wait, wait_of
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.status import work_of_volume
from manager.orchestration.controller_runner import Jobs, Reconcile
from manager.state.data_locks import awaited_work
from manager.state.view import View
from shoal.common.clock import monotonic
from shoal.model.apps.backup_or_restore import Stage
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.ids import NodeID

TEST = "restore test"
"""The key of its job, so that only one runs."""


def memory_of(view: View, node_id: NodeID) -> int:
    """Return 0 for a node that has not reported its memory."""
    node = view.node(node_id)
    return node.description.resources.memory_bytes if node and node.description else 0


class _Job(Struct, frozen=True, kw_only=True):
    """`rollout` has waited for it from its start. `is_cleanup`: it only resumes a cleanup."""

    volume: AppVolume
    begun: float
    group: str = ""
    rollout: str = ""
    is_cleanup: bool = False


class RunningJobs:
    """Starts and cancels these jobs, and remembers the backups that have given way."""

    def __init__(self, view: View, jobs: Jobs) -> None:
        self._view = view
        self._jobs = jobs
        self._started: dict[str, _Job] = {}
        self._proved_long: set[str] = set()
        self._cancelled: list[Turn] = []

    @property
    def tested(self) -> AppVolume | None:
        job = self._started.get(TEST)
        return job.volume if job is not None and TEST in self._jobs.running else None

    @property
    def backups(self) -> list[Turn]:
        return [self._turn(key, job) for key, job in self._started.items() if key != TEST]

    def serves_rollout_of(self, app: str) -> bool:
        rollout = self._awaiting(app)
        return bool(rollout) and any(
            job.rollout == rollout and not self._is_cleanup(key)
            for key, job in self._started.items()
        )

    def cancel_all_but(self, keys: Collection[str]) -> None:
        for key in self._jobs.running:
            if key not in keys:
                self._jobs.cancel(key)
        running = set(self._jobs.running)
        self._started = {key: job for key, job in self._started.items() if key in running}
        self._proved_long = {
            key for key in self._proved_long if work_of_volume(self._view, key).is_unfinished
        }

    def wait_of(self, due: Turn) -> Wait | None:
        running = [self._turn(key, job) for key, job in self._started.items()]
        return wait_of(due, running, memory_of(self._view, due.volume.node_id))

    def wait_of_backup(self, volume: AppVolume) -> Wait | None:
        expected, is_awaited = self._expected(volume), bool(self._awaiting(volume.app))
        return self.wait_of(Turn(volume=volume, expected=expected, is_awaited=is_awaited))

    def cancel(self, turn: Turn) -> None:
        """End a job that gives way. It stays due."""
        key = TEST if turn.is_test else turn.volume.key
        self._jobs.cancel(key)
        del self._started[key]
        self._cancelled.append(turn)
        if turn.is_long:
            self._proved_long.add(key)

    def take_cancelled(self) -> list[Turn]:
        """Return the jobs that have given way since the last call."""
        cancelled, self._cancelled = self._cancelled, []
        return cancelled

    def start_backup(self, volume: AppVolume, job: Reconcile, *, group: str) -> None:
        self._started[volume.key] = _Job(
            volume=volume,
            begun=monotonic(),
            group=group,
            rollout=self._awaiting(volume.app),
        )
        self._jobs.start(volume.key, job)

    def resume_cleanup(self, volume: AppVolume, job: Reconcile) -> None:
        """Start an interrupted cleanup, if there is a place for a long job."""
        if not self.wait_of(Turn(volume=volume, expected=LONG_SECONDS)):
            self._started[volume.key] = _Job(volume=volume, begun=monotonic(), is_cleanup=True)
            self._jobs.start(volume.key, job)

    def start_test(self, volume: AppVolume, job: Reconcile) -> None:
        self._started[TEST] = _Job(volume=volume, begun=monotonic())
        self._jobs.start(TEST, job)

    def _turn(self, key: str, job: _Job) -> Turn:
        age = monotonic() - job.begun
        if key == TEST:
            return Turn(volume=job.volume, age=age, is_test=True)
        is_cleanup = job.is_cleanup or self._is_cleanup(key)
        return Turn(
            volume=job.volume,
            expected=LONG_SECONDS if job.is_cleanup else self._expected(job.volume),
            age=age,
            is_awaited=bool(self._awaiting(job.volume.app)) and not is_cleanup,
            is_cleanup=is_cleanup,
            group=job.group,
        )

    def _expected(self, volume: AppVolume) -> float | None:
        if volume.key in self._proved_long:
            return LONG_SECONDS
        return work_of_volume(self._view, volume.key).seconds

    def _awaiting(self, app: str) -> str:
        """Return the ID of the rollout that waits for the app's backup, or ""."""
        work = awaited_work(self._view, app)
        return work.rollout if work is not None and work.stage is Stage.BACKUP else ""

    def _is_cleanup(self, key: str) -> bool:
        record = self._view.keyed(VolumeBackupRecord, key)
        if record is None or record.started_at is None or record.ended_at is None:
            return False
        return record.started_at < record.ended_at
