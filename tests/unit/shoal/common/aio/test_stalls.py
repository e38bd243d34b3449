"""A process's own stalls are measured, and left out of its timeouts."""

import asyncio

import pytest

from shoal.common.aio.stalls import (
    TICK_SECONDS,
    Stalls,
    awake_time,
    awake_timeout,
    stalled_since,
    watching_stalls,
)
from shoal.common.clock import monotonic
from tests.damage.stalls import stall

pytestmark = pytest.mark.looptime


async def test_response_that_arrives_right_after_a_stall_is_in_time() -> None:
    with watching_stalls():
        began = awake_time()
        async with awake_timeout(2):
            stall(30)
            await asyncio.sleep(1)
        assert 1 <= awake_time() - began <= 1 + 2 * TICK_SECONDS


async def test_timeout_expires_later_by_the_length_of_the_stall() -> None:
    with watching_stalls():
        began = monotonic()
        asyncio.get_running_loop().call_later(1, stall, 30)
        with pytest.raises(TimeoutError):
            async with awake_timeout(2):
                await asyncio.Event().wait()
        assert 32 - TICK_SECONDS <= monotonic() - began <= 32.1


async def test_idle_process_has_no_stalls_and_its_timeouts_are_exact() -> None:
    with watching_stalls() as watch:
        began = monotonic()
        with pytest.raises(TimeoutError):
            async with awake_timeout(60):
                await asyncio.Event().wait()
        assert monotonic() - began == pytest.approx(60)
        assert (stalled_since(began), watch.waited) == (0, 0)


async def test_only_the_part_of_a_stall_after_the_start_counts() -> None:
    stalls, began = Stalls(0.5), monotonic()
    stalls.expect(began + 1)
    await asyncio.sleep(11)
    assert stalls.since(began) == pytest.approx(10), "it still goes on"
    stalls.expect(began + 12)
    assert [stalls.since(began + at) for at in (0, 7, 11)] == pytest.approx([10, 4, 0])


async def test_sum_survives_the_merging_of_old_stalls() -> None:
    stalls, began = Stalls(0.5), monotonic()
    for _ in range(2000):
        stalls.expect(monotonic() + 1)
        stall(2)
    stalls.expect(monotonic() + 1)
    assert stalls.since(began) == pytest.approx(2000)
    assert stalls.since(monotonic() - 20) == pytest.approx(10)
