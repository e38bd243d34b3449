"""`asyncio.timeout` raises TimeoutError on every Python, even after a cancellation."""

import asyncio

import pytest

import shoal

assert shoal.__version__  # importing shoal applies the fix


async def test_timeout_works_in_a_previously_cancelled_task() -> None:
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.sleep(0)
    assert task.cancelling() == 1
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await asyncio.sleep(5)
    assert task.cancelling() == 1
    task.uncancel()


async def test_timeout_works_after_a_task_group_child_failed() -> None:
    async def fails() -> None:
        raise ValueError

    for _ in range(2):
        with pytest.raises(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fails())
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await asyncio.sleep(5)


async def test_cancellation_during_an_expired_timeout_still_cancels() -> None:
    async def waits() -> None:
        async with asyncio.timeout(0.01):
            try:
                await asyncio.sleep(5)
            except asyncio.CancelledError:
                await asyncio.sleep(5)

    async with asyncio.TaskGroup() as group:
        task = group.create_task(waits())
        await asyncio.sleep(0.05)
        task.cancel()
    assert task.cancelled()


async def test_timeout_does_not_expire_if_work_finishes_in_time() -> None:
    async with asyncio.timeout(5) as limit:
        await asyncio.sleep(0)
    assert not limit.expired()
