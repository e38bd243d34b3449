"""Runs the loops of the host, the node and each container, and decides what a failure means.

A loop simply raises, and must be safe to enter again. docs/design/host.md has the rules.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

import structlog
from msgspec import Struct

from shoal.common.aio.background_loops import LoopSupervisor, RestartPolicy
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.service.package_builds import is_on_trial
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.errors import ClusterError, first_of

_log = structlog.get_logger(__name__)

_OF_LOOP = "loop/"
_FAILURES = 5
_PASSING_SECONDS = 8.0
"""Longer than a short host error, and shorter than a new build must serve to be kept."""
_STEADY_SECONDS = 15.0
_NAMED = 3

HOST_ERRORS = (OSError, RuntimeError, MemoryError)
"""Python raises `RuntimeError` if a thread cannot start."""


class Loop(Struct, frozen=True):
    """Background work of the agent. If `run` returns, the work is done.

    Attributes:
        name: users see it in the problem, which all loops of that name share.
        of: the container, task or address that it works for, if several loops have its name.
        period: the seconds that `run` may wait before it has tried all its work.
        passes: errors that are a result for the caller, and no failure.
        fails_upgrade: whether a new build in which it fails is given up.
    """

    name: str
    run: Callable[[], Awaitable[None]]
    period: float = 0.0
    passes: tuple[type[Exception], ...] = ()
    fails_upgrade: bool = True
    backoff: Backoff = Backoff(first=0.2, cap=5.0)
    of: str = ""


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
        self._failing: dict[str, _Problem] = {}
        self._supervisor = LoopSupervisor(random.SystemRandom())

    def end_earlier_problems(self) -> None:
        """End what the previous agent has reported. Call it before any loop runs."""
        self._problems.report_all(_OF_LOOP, ())

    async def run(self, loop: Loop) -> None:
        """Run until the loop returns, raises what it `passes`, or is cancelled."""
        problem = self._failing.setdefault(loop.name, _Problem(loop.name, self._problems))
        failures = _Failures(loop, problem)
        title = f"{loop.name} of {loop.of}" if loop.of else loop.name
        try:
            await self._supervisor.run_until_done(
                title, failures.attempt, failures.policy, failures.add
            )
        finally:
            problem.remove(failures)


class _Failures:
    """The failures in a row of one loop."""

    def __init__(self, loop: Loop, problem: _Problem) -> None:
        steady = loop.period + _STEADY_SECONDS
        self.policy = RestartPolicy(backoff=loop.backoff, healthy_after=steady)
        self.loop = loop
        self.cause = ""
        self._problem = problem
        self._since = 0.0

    async def attempt(self) -> None:
        if not self.cause:
            return await self.loop.run()
        steady = asyncio.get_running_loop().call_later(
            self.policy.healthy_after, self._problem.remove, self
        )
        try:
            await self.loop.run()
        finally:
            steady.cancel()

    def add(self, error: Exception, in_a_row: int) -> None:
        loop, first = self.loop, first_of(error)
        passing: tuple[type[Exception], ...] = (BrokenBuild, *loop.passes)
        if ExceptionGroup("", [error]).subgroup(passing):
            raise error
        if in_a_row == 1:
            self._since = monotonic()
        lasts = in_a_row >= _FAILURES and monotonic() - self._since >= _PASSING_SECONDS
        may_pass = isinstance(first, (*HOST_ERRORS, ClusterError))
        self.cause = (str(first).rstrip(".") if may_pass else "") or repr(first)
        if (lasts or not may_pass) and loop.fails_upgrade and is_on_trial():
            raise BrokenBuild(f'"{loop.name}" fails in the new build: {self.cause}') from error
        if lasts:
            self._problem.add(self)


class _Problem:
    """The problem of all loops with one name. What cannot be recorded is tried again."""

    def __init__(self, name: str, problems: HostProblems) -> None:
        self._name = name
        self._problems = problems
        self._failing: dict[_Failures, None] = {}
        self._retry: asyncio.TimerHandle | None = None

    def add(self, failures: _Failures) -> None:
        self._failing[failures] = None
        self._record()

    def remove(self, failures: _Failures) -> None:
        if failures in self._failing:
            del self._failing[failures]
            self._record()

    def _record(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
        try:
            if self._failing:
                self._problems.report(_problem(self._name, list(self._failing)))
            else:
                self._problems.end(_OF_LOOP + self._name)
        except HOST_ERRORS as error:
            _log.warning("cannot record a problem yet", loop=self._name, reason=str(error))
            self._retry = asyncio.get_running_loop().call_later(_STEADY_SECONDS, self._record)


def _problem(name: str, failing: Sequence[_Failures]) -> HostProblem:
    owners = [failures.loop.of for failures in failing if failures.loop.of]
    more = f" and {len(owners) - _NAMED} more" if len(owners) > _NAMED else ""
    affected = f"It fails for {', '.join(owners[:_NAMED])}{more}. " if owners else ""
    return HostProblem(
        id=_OF_LOOP + name,
        kind=ProblemKind.CRASH_LOOP,
        severity=Severity.ERROR,
        title=f"A part of Shoal's agent keeps failing: {name}",
        reason=f"{affected}Its last error: {failing[0].cause}. The agent keeps trying, and"
        " containers keep running.",
        remedies=(Remedy(label="Read the log", command="journalctl -u shoal -n 200"),),
    )
