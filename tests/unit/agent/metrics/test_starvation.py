"""A host is starved if the agent's timers are late much of the time, not after one pause."""

import asyncio
from pathlib import Path

import pytest

from agent.metrics.starvation import report_starvation
from shoal.common.aio.stalls import waited_seconds, watching_stalls
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from tests.damage.stalls import stall


async def run_for(seconds: float, *, runs: float, waits: float) -> None:
    end = monotonic() + seconds
    while monotonic() < end:
        await asyncio.sleep(runs)
        stall(waits)


@pytest.mark.looptime
async def test_starved_host_is_reported_within_a_minute_until_it_recovers(
    tmp_path: Path,
) -> None:
    problems = HostProblems(tmp_path)
    with watching_stalls():
        async with asyncio.TaskGroup() as group:
            group.create_task(report_starvation(problems, waited_seconds), name="starvation")
            await run_for(60, runs=0.1, waits=0.02)
            assert problems.all() == (), "merely busy"
            await run_for(1, runs=1, waits=600)
            await asyncio.sleep(10)
            assert problems.all() == (), "paused once"
            await run_for(55, runs=0.02, waits=0.17)
            assert [problem.id for problem in problems.all()] == ["cpu/starved"]
            await asyncio.sleep(45)
            assert problems.all() == ()
            group.cancel()


@pytest.mark.looptime
@pytest.mark.parametrize("phase", [0.0, 0.01, 0.05, 0.098])
async def test_cpu_quota_is_reported_whenever_its_periods_begin(
    tmp_path: Path, phase: float
) -> None:
    """The process may run for 5 ms of every 100."""
    problems = HostProblems(tmp_path)
    await asyncio.sleep(0.1 - monotonic() % 0.1 + phase)
    began = monotonic()
    with watching_stalls():
        async with asyncio.TaskGroup() as group:
            group.create_task(report_starvation(problems, waited_seconds), name="starvation")
            for period in range(1, 600):
                await asyncio.sleep(0.005)
                stall(began + period * 0.1 - monotonic())
            assert [problem.id for problem in problems.all()] == ["cpu/starved"]
            group.cancel()
