"""Compares this host's clock with those of the managers, and reports a difference.

It asks on the join port, which still works when a wrong clock makes each side refuse the
other's certificate. Managers cannot read this host's problems then, so it tells them too.
Each question costs a TLS handshake, so it asks rarely while the heartbeats show the same time.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from shoal.common.aio.concurrent import run_all
from shoal.common.clock import Clock, monotonic
from shoal.common.cluster.join_client import ask_time
from shoal.common.cluster.join_wire import CLOCK_SECONDS, joining_address
from shoal.common.host.host_problems import HostProblems
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import ClusterError
from shoal.model.problems.wrong_clocks import MAX_SKEW, SKEW, ClockSkew, skew_problem

_log = structlog.get_logger(__name__)

_STEP_SECONDS = 5.0
"""How soon it is noticed that this host's clock was set."""
_LONGEST_SECONDS = 3600.0


def _is_large(seconds: float) -> bool:
    return abs(seconds) > MAX_SKEW.total_seconds()


def judge(skews: Sequence[ClockSkew]) -> ClockSkew | None:
    """Return the typical difference, if at least half of the managers disagree."""
    large = [skew for skew in skews if _is_large(skew.seconds)]
    if not large or 2 * len(large) < len(skews):
        return None
    return sorted(large, key=lambda skew: (skew.seconds, skew.manager))[len(large) // 2]


class Managers(Protocol):
    """Implemented by `RunningNode`."""

    def manager_addresses(self) -> Sequence[str]: ...

    def manager_clock(self) -> float | None:
        """Return the Unix time of the session's manager minus `monotonic()`, if it is known."""
        ...


class ClockWatch:
    """Calls `on_change` when this host's clock was set, or a difference begins or ends."""

    def __init__(
        self,
        current: CurrentIdentity,
        managers: Managers,
        problems: HostProblems,
        clock: Clock,
        on_change: Callable[[], None],
    ) -> None:
        self._current = current
        self._managers = managers
        self._problems = problems
        self._clock = clock
        self._on_change = on_change
        self._skew: ClockSkew | None = None
        self._do_all_agree = False
        self._challenges: dict[str, str] = {}
        self._interval = CLOCK_SECONDS
        self._known_start = self._wall_start()

    async def run(self) -> None:
        """Compare regularly, until cancelled."""
        try:
            await self._wait(_STEP_SECONDS)  # the session comes first
            while True:
                await self.compare()
                await self._wait(self._interval)
        finally:
            self._problems.end(SKEW)

    async def compare(self) -> None:
        """Ask each manager once, and report or end the problem."""
        skews = await self._ask_all(None)
        agreeing = sum(not _is_large(skew.seconds) for skew in skews)
        self._do_all_agree = agreeing == len(self._managers.manager_addresses())
        if (skew := judge(skews)) is None:
            self._problems.end(SKEW)
        else:
            self._problems.report(skew_problem(skew))
            await self._ask_all(skew)
        if (skew is None) != (self._skew is None):
            self._on_change()
        self._skew = skew

    def _wall_start(self) -> float:
        """Return the time at which the monotonic clock began. Setting the clock changes it."""
        return self._clock.now().timestamp() - monotonic()

    def _is_confirmed(self) -> bool:
        theirs = self._managers.manager_clock()
        is_same = theirs is not None and not _is_large(self._wall_start() - theirs)
        return self._do_all_agree and is_same

    async def _wait(self, seconds: float) -> None:
        """Wait for some time, longer while all clocks agree, or until this one is set."""
        began = monotonic()
        while not _is_large(self._wall_start() - self._known_start):
            if monotonic() - began >= (_LONGEST_SECONDS if self._is_confirmed() else seconds):
                return
            await asyncio.sleep(_STEP_SECONDS)
        self._known_start = self._wall_start()
        self._on_change()

    async def _ask_all(self, report: ClockSkew | None) -> list[ClockSkew]:
        asked = await run_all(
            self._ask(manager, report) for manager in self._managers.manager_addresses()
        )
        return [skew for skew in asked if skew is not None]

    async def _ask(self, manager: str, report: ClockSkew | None) -> ClockSkew | None:
        sent_at, challenge = monotonic(), self._challenges.pop(manager, "")
        try:
            answer = await ask_time(manager, self._current.get(), report, challenge)
        except ClusterError as error:
            _log.debug("clock not compared", manager=manager, reason=str(error))
            return None
        self._challenges[manager] = answer.challenge
        self._interval = min(max(answer.next_seconds, CLOCK_SECONDS), _LONGEST_SECONDS)
        ahead = self._clock.now().timestamp() - answer.time
        # The manager has read its clock at some time during the request.
        seconds = ahead if ahead < 0 else max(0, ahead - (monotonic() - sent_at))
        return ClockSkew(seconds=round(seconds), manager=joining_address(manager)[0])
