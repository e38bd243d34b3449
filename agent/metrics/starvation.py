"""Reports a host on which the agent has to wait for a processor most of the time.

The agent's timers are samples: one that fires late although the agent did no work shows that it
could not run. That covers a CPU quota, stolen time, a very high load and swapping alike.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_CHECK_SECONDS, _CHECKS = 5.0, 9
"""The window is 45 s, so that a minute of starvation is named before it ends."""
_BEGINS, _ENDS = 0.4, 0.2
"""Shares of the window."""

STARVED = HostProblem(
    id="cpu/starved",
    kind=ProblemKind.NODE_UNREACHABLE,
    severity=Severity.WARNING,
    title="Shoal gets too little processor time",
    reason=(
        "Its agent has to wait for a processor much of the time. The host is overloaded or"
        " swaps, or its provider limits its CPU. Deploys, backups and failovers are slower."
    ),
    remedies=(
        Remedy(label="Find what uses the processors", command="top -b -n 1"),
        Remedy(label="Check for swapping (si, so) and stolen time (st)", command="vmstat 1 5"),
    ),
)


async def report_starvation(problems: HostProblems, waited: Callable[[], float]) -> None:
    """Report and end the problem until cancelled. `waited` is `StallWatch.waited`."""
    shares: deque[float] = deque([0.0] * _CHECKS, maxlen=_CHECKS)
    problems.end(STARVED.id)
    is_starved = False
    while True:
        began, before = monotonic(), waited()
        await asyncio.sleep(_CHECK_SECONDS)
        # Each check has the same weight, so that a single long pause is no starvation.
        shares.append(min((waited() - before) / (monotonic() - began), 1.0))
        share = sum(shares) / _CHECKS
        if share >= _BEGINS and not is_starved:
            is_starved = True
            problems.report(STARVED)
        elif share < _ENDS and is_starved:
            is_starved = False
            problems.end(STARVED.id)
