"""Coroutines that run at the same time."""

import asyncio

import pytest

from shoal.common.aio.concurrent import alongside, run_all, run_by_key
from shoal.model.errors import Unavailable


async def test_results_keep_their_order_although_the_last_coroutine_ends_first():
    done = asyncio.Event()

    async def first():
        await done.wait()
        return 1

    async def last():
        done.set()
        return 2

    assert await run_all([first(), last()]) == [1, 2]
    assert await run_all([]) == []


async def test_first_failure_cancels_the_others_and_keeps_its_cause():
    cause, never = OSError(), asyncio.Future()

    async def wait():
        await never

    async def fail():
        raise Unavailable("no answer") from cause

    with pytest.raises(Unavailable) as raised:
        await run_all([wait(), fail()])
    assert raised.value.__cause__ is cause
    assert never.cancelled()


async def test_coroutines_with_the_same_key_all_run():
    ran = []

    async def note(value):
        ran.append(value)
        return value

    pairs = [("a", note(1)), ("b", note(2)), ("a", note(3))]
    assert await run_by_key(pairs) == {"a": 3, "b": 2}
    assert ran == [1, 2, 3]


async def test_work_alongside_a_block_is_cancelled_at_its_end():
    never, started = asyncio.Future(), asyncio.Event()

    async def wait():
        started.set()
        await never

    async with alongside(wait()):
        await started.wait()
    assert never.cancelled()


async def test_failure_alongside_a_block_ends_the_block():
    async def fail():
        raise Unavailable("no answer")

    with pytest.raises(Unavailable):
        async with alongside(fail()):
            await asyncio.Future()
