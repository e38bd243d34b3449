"""A copy is ended only by idleness: never by its duration, and never while it replaces data."""

import asyncio
import sys
import time

import pytest

from shoal.common.aio.child_processes import child_process
from shoal.common.aio.copy_watch import (
    CopyStalled,
    IdleLimits,
    begin_counting,
    follow_progress,
    in_watched_thread,
    replacing_data,
    unmeasured,
    watched_copy,
)
from shoal.common.clock import SystemClock, monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.running_copies import RunningCopies
from shoal.model.volumes.copy_progress import CopyKind, CopyProgress

HOUR = 3600
SHORT = IdleLimits(stalled=3, ended=1.0)
"""Ticks of 0.1 s."""


@pytest.mark.looptime
async def test_idle_copy_is_ended_after_30_minutes():
    began = monotonic()
    with pytest.raises(CopyStalled, match="30m0s without progress"):
        async with watched_copy():
            await asyncio.sleep(HOUR)
    assert monotonic() - began == pytest.approx(1800)


@pytest.mark.looptime
async def test_slow_copy_has_no_time_limit():
    async with watched_copy(IdleLimits(600, 1800)):
        meter = begin_counting()
        for _ in range(4 * 25):
            await asyncio.sleep(HOUR / 4)
            meter.add(1)


@pytest.mark.looptime
@pytest.mark.parametrize("phase", [replacing_data, unmeasured, watched_copy])
async def test_idle_time_of_a_marked_phase_does_not_end_the_copy(phase):
    async with watched_copy():
        if phase is watched_copy:
            async with watched_copy(None):
                await asyncio.sleep(HOUR)
        else:
            with phase():
                await asyncio.sleep(HOUR)
        await asyncio.sleep(1700)


@pytest.mark.looptime
async def test_heartbeats_count_only_while_they_report_activity():
    async def follow(report):
        async with watched_copy():
            for second in range(0, HOUR, 5):
                follow_progress(report(second))
                await asyncio.sleep(5)

    await follow(lambda _: CopyProgress())
    with pytest.raises(CopyStalled):
        await follow(lambda second: CopyProgress(done=5, idle_seconds=second))


@pytest.mark.looptime
async def test_stall_is_a_problem_of_the_host_until_the_copy_goes_on(tmp_path):
    problems = HostProblems(tmp_path)
    copies = RunningCopies("manager", SystemClock(), problems)
    async with copies.running(CopyKind.BACKUP, app="shop", volume="shop_data", node="n1"):
        await asyncio.sleep(59)
        assert not problems.all()
        await asyncio.sleep(2)
        (problem,) = problems.all()
        assert problem.title == "The backup of volume shop_data makes no progress"
        begin_counting(10).add(4)
        await asyncio.sleep(2)
        assert not problems.all()
        assert [(c.app, c.progress.done) for c in copies.all()] == [("shop", 4)]
        await asyncio.sleep(70)
        RunningCopies("agent", SystemClock(), problems)
        assert problems.all()
    assert not problems.all()
    assert not copies.all()


@pytest.mark.looptime
async def test_restarted_daemon_ends_the_problems_of_the_killed_one(tmp_path):
    problems = HostProblems(tmp_path)
    async with RunningCopies("manager", SystemClock(), problems).running(CopyKind.CHECK):
        await asyncio.sleep(70)
        RunningCopies("manager", SystemClock(), problems)
        assert not problems.all()


async def test_frozen_process_counts_no_idle_time():
    async with watched_copy(SHORT):
        await asyncio.sleep(0.05)
        time.sleep(1.2)  # noqa: ASYNC251 - the freeze
        await asyncio.sleep(0.3)


READS = "import time\nwhile True: open('/dev/zero', 'rb').read(1 << 16); time.sleep(0.05)"
PRINTS = "import time\nwhile True: print('50% done', flush=True); time.sleep(0.05)"


async def _run_below_a_shell(program):
    command = ("sh", "-c", '"$@" >/dev/null; :', "sh", sys.executable, "-Sc", program)
    async with watched_copy(SHORT), child_process(*command):
        await asyncio.sleep(3)


async def test_reads_of_a_grandchild_are_progress():
    await _run_below_a_shell(READS)


async def test_status_lines_are_no_progress():
    with pytest.raises(CopyStalled):
        await _run_below_a_shell(PRINTS)


@pytest.mark.slow
async def test_processor_time_of_a_thread_is_progress():
    def compute():
        until = time.monotonic() + 1.5
        while time.monotonic() < until:
            pass

    async with watched_copy(IdleLimits(stalled=9, ended=1.2)):
        await in_watched_thread(compute)
