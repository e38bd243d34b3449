"""The copies that one daemon runs: listed for users, and reported as problems if they stall.

Nothing is stored. A stall is a problem of this host, so every manager learns of it, and it ends
with the work, also when the leader changes.
"""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

from msgspec.structs import replace

from shoal.common.aio.copy_watch import LIMITS, CopyWatch, IdleLimits, watched_copy
from shoal.common.clock import Clock
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem
from shoal.model.api.problems import STALLED_COPY
from shoal.model.problems.stalled_copies import stall_problem
from shoal.model.volumes.copy_progress import CopyKind, RunningCopy


class RunningCopies:
    """The copies of `daemon`. Without `problems`, as in a simulation, none is reported."""

    def __init__(
        self,
        daemon: str,
        clock: Clock,
        problems: HostProblems | None,
        limits: IdleLimits = LIMITS,
    ) -> None:
        self._prefix = f"{STALLED_COPY}{daemon}/"
        self._clock = clock
        self._problems = problems
        self.limits = limits
        self._numbers = itertools.count(1)
        self._running: dict[RunningCopy, CopyWatch] = {}
        self._stalled: dict[RunningCopy, HostProblem] = {}
        self._report()  # ends those of a daemon that was killed

    def all(self) -> list[RunningCopy]:
        """Return the copies, except those that wait for one that they contain."""
        outer = [watch.outer for watch in self._running.values()]
        return [_state_of(copy, w) for copy, w in self._running.items() if w not in outer]

    @asynccontextmanager
    async def running(
        self, kind: CopyKind, *, app: str = "", volume: str = "", node: str = ""
    ) -> AsyncIterator[CopyWatch]:
        """Run the block as a `watched_copy`. `volume` and `node` are full names."""
        copy = RunningCopy(
            id=str(next(self._numbers)), kind=kind, app=app, started_at=self._clock.now()
        )
        try:
            async with watched_copy(self.limits, lambda w: self._judge(copy, w)) as watch:
                watch.volume, watch.node = volume, node
                self._running[copy] = watch
                yield watch
        finally:
            self._running.pop(copy, None)
            self._end_problem(copy)

    def _judge(self, copy: RunningCopy, watch: CopyWatch) -> None:
        if not watch.has_stalled:
            self._end_problem(copy)
        elif copy not in self._stalled:
            since = self._clock.now() - timedelta(seconds=watch.idle_seconds)
            state = _state_of(copy, watch)
            self._stalled[copy] = stall_problem(self._prefix + copy.id, state, since)
            self._report()

    def _end_problem(self, copy: RunningCopy) -> None:
        if self._stalled.pop(copy, None) is not None:
            self._report()

    def _report(self) -> None:
        if self._problems is not None:
            self._problems.report_all(self._prefix, self._stalled.values())


def _state_of(copy: RunningCopy, watch: CopyWatch) -> RunningCopy:
    return replace(
        copy,
        volume=watch.volume,
        node=watch.node,
        step=watch.step,
        replaces_data=bool(watch.replacing_blocks),
        progress=watch.progress(),
    )
