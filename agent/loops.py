"""Runs the loops of the host, the node and each container, and decides what a failure means.

A loop simply raises, and must be safe to enter again. docs/design/host.md has the rules.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import structlog
from msgspec import Struct

from shoal.common.aio.background_loops import LoopSupervisor, RestartPolicy
from shoal.common.aio.backoff import Backoff
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.package_builds import is_on_trial
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.errors import ClusterError, first_of

_log = structlog.get_logger(__name__)

_OF_LOOP = "loop/"
_FAILURES = 5
_STEADY_SECONDS = 15.0


class Loop(Struct, frozen=True):
    """Background work of the agent. If `run` returns, the work is done.

    Attributes:
        name: unique on the host; users see it in the problem.
        period: the seconds that `run` may wait before it has tried all its work.
        passes: errors that are a result for the caller, and no failure.
        fails_upgrade: whether a new build in which it fails is given up.
    """

    name: str
    run: Callable[[], Awaitable[None]]
    period: float = 0.0
    passes: tuple[type[Exception], ...] = ()
    fails_upgrade: bool = True
    backoff: Backoff = Backoff(first=0.2, cap=10.0)


RunLoop = Callable[[Loop], Coroutine[Any, Any, None]]
"""`LoopRunner.run`, or `run_once`."""


class BrokenBuild(Exception):
    """Ends the agent, because only crashes make an upgrade return to the previous build."""


async def run_once(loop: Loop) -> None:
    """Run a loop for a caller that wants to see its failure."""
    await loop.run()


class LoopRunner:
    """Starts failed loops again, and reports those that keep failing."""

    def __init__(self, run_directory: Path | str) -> None:
        self._problems = HostProblems(run_directory)
        self._supervisor = LoopSupervisor(random.SystemRandom())

    def end_earlier_problems(self) -> None:
        """End what the previous agent has reported. Call it before any loop runs."""
        self._problems.report_all(_OF_LOOP, ())

    async def run(self, loop: Loop) -> None:
        """Run until the loop returns, raises what it `passes`, or is cancelled."""
        failures = _Failures(loop, self._problems)
        try:
            await self._supervisor.run_until_done(
                loop.name, failures.attempt, failures.policy, failures.add
            )
        finally:
            failures.end_problem()


class _Failures:
    """The failures of one loop, and its problem."""

    def __init__(self, loop: Loop, problems: HostProblems) -> None:
        steady = loop.period + _STEADY_SECONDS
        self.policy = RestartPolicy(backoff=loop.backoff, healthy_after=steady)
        self._loop = loop
        self._problems = problems
        self._is_reported = False
        self._ending: asyncio.TimerHandle | None = None

    async def attempt(self) -> None:
        if self._is_reported:
            self._end_problem_in(self.policy.healthy_after)
        try:
            await self._loop.run()
        finally:
            if self._ending is not None:
                self._ending.cancel()

    def add(self, error: Exception, in_a_row: int) -> None:
        loop, first = self._loop, first_of(error)
        if ExceptionGroup("", [error]).subgroup((BrokenBuild, *loop.passes)):
            raise error
        may_pass = isinstance(first, OSError | ClusterError)
        cause = (str(first).rstrip(".") if may_pass else "") or repr(first)
        if may_pass and in_a_row < _FAILURES:
            return
        if loop.fails_upgrade and is_on_trial():
            raise BrokenBuild(f'"{loop.name}" fails in the new build: {cause}') from error
        if in_a_row >= _FAILURES:
            self._is_reported = True
            self._problems.report(_problem(loop.name, cause))

    def end_problem(self) -> None:
        if not self._is_reported:
            return
        try:
            self._problems.end(_OF_LOOP + self._loop.name)
        except OSError as error:
            _log.warning("cannot end a problem yet", loop=self._loop.name, reason=str(error))
            self._end_problem_in(_STEADY_SECONDS)
        else:
            self._is_reported = False

    def _end_problem_in(self, seconds: float) -> None:
        self._ending = asyncio.get_running_loop().call_later(seconds, self.end_problem)


def _problem(name: str, cause: str) -> HostProblem:
    return HostProblem(
        id=_OF_LOOP + name,
        kind=ProblemKind.CRASH_LOOP,
        severity=Severity.ERROR,
        title=f"A part of Shoal's agent keeps failing: {name}",
        reason=f"Its last error: {cause}. The agent keeps trying, and containers keep running.",
        remedies=(Remedy(label="Read the log", command="journalctl -u shoal -n 200"),),
    )
