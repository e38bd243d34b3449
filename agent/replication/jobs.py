"""Runs a copy's long steps beside its replicator's loop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from agent.replication import lifecycle, primary
from agent.replication.catch_up import catch_up
from agent.replication.copy import Copy
from agent.replication.decider import Job
from agent.replication.growth import grow
from shoal.common.aio.background_loops import outcome_of

Work = Callable[[Copy], Awaitable[None]]

_WORK: Mapping[Job, Work] = {
    Job.HOLD: lifecycle.hold,
    Job.CREATE: lifecycle.create,
    Job.CONVERT: lifecycle.convert,
    Job.RESERVE: lifecycle.reserve,
    Job.EVICT: lifecycle.evict,
    Job.MOUNT: primary.mount,
    Job.OPEN: primary.open_volume,
    Job.GROW: grow,
    Job.RELEASE: primary.release,
    Job.REVERT: lifecycle.revert,
    Job.DISCARD: lifecycle.discard,
    Job.CATCH_UP: catch_up,
    Job.CHECKPOINT: primary.checkpoint,
    Job.DROP_ORIGINAL: lifecycle.drop_original,
}


class Jobs:
    """The jobs of one copy.

    A job counts as running until `collect` has returned it. The replicator collects before it
    observes, so no plan takes the effects of a finished job for missing.
    """

    def __init__(self, copy: Copy, group: asyncio.TaskGroup) -> None:
        self._copy = copy
        self._group = group
        self._tasks: dict[Job, asyncio.Task[Exception | None]] = {}
        self._cancelled: list[Job] = []

    @property
    def running(self) -> list[Job]:
        return [job for job in self._tasks if job not in self._cancelled]

    @property
    def ending(self) -> list[Job]:
        return list(self._cancelled)

    def start(self, job: Job, work: Work | None = None) -> asyncio.Task[Exception | None]:
        """Start a job; the task returns its error."""
        run = work or _WORK[job]
        outcome = outcome_of(lambda: run(self._copy))
        task = self._tasks[job] = self._group.create_task(outcome, name=job)
        task.add_done_callback(lambda _: self._copy.woken.set())
        return task

    def cancel(self, *jobs: Job) -> None:
        """Cancel jobs, without waiting for their end."""
        for job in self.running:
            if job in jobs:
                self._tasks[job].cancel()
                self._cancelled.append(job)

    def collect(self) -> list[tuple[Job, Exception | None]]:
        """Forget the jobs that have ended; return the uncancelled ones, with their errors."""
        ended = []
        for job, task in list(self._tasks.items()):
            if task.done():
                del self._tasks[job]
                if job in self._cancelled:
                    self._cancelled.remove(job)
                elif not task.cancelled():
                    ended.append((job, task.result()))
        return ended
