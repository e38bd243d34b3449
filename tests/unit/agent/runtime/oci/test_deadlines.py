"""Deadlines and slots of the runtime's calls."""

import asyncio

import pytest

from agent.runtime.oci import deadlines
from agent.runtime.start_slots import StartSlots
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic

pytestmark = pytest.mark.looptime


@pytest.mark.parametrize(("asleep", "seconds"), [(True, 20), (False, 300)])
async def test_slow_call_gets_longer_than_a_hung_one(monkeypatch, asleep, seconds):
    monkeypatch.setattr(deadlines, "are_asleep", lambda _: asleep)
    with pytest.raises(deadlines.CallTimedOut, match=f"runc did not finish within {seconds} s"):
        async with deadlines.call_deadline("runc"):
            await asyncio.Event().wait()


async def test_hung_start_gives_up_its_slot_once():
    slots, began = StartSlots(1), monotonic()

    async def start(seconds):
        async with slots.take():
            entered = round(monotonic() - began)
            await asyncio.sleep(seconds)
        return entered

    assert await run_all(map(start, (60, 1, 1))) == [0, 5, 6]
    assert await run_all(map(start, (1, 1))) == [60, 61]
