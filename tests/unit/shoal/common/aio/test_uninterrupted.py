"""Work that finishes even if its caller is cancelled."""

import asyncio
import io

import pytest

from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted


async def test_result_is_returned() -> None:
    assert await uninterrupted(asyncio.sleep(0, "done")) == "done"


async def test_exception_is_propagated() -> None:
    async def failing() -> None:
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        await uninterrupted(failing())


@pytest.mark.parametrize("times", [1, 3])
async def test_cancellation_waits_for_the_work_to_finish(times: int) -> None:
    told: list[str] = []

    async def clearing() -> None:
        await asyncio.sleep(0.05)
        told.append("cleared")

    async def caller() -> None:
        await uninterrupted(clearing())
        told.append("went on")

    async with asyncio.TaskGroup() as group:
        task = group.create_task(caller())
        for _ in range(times):
            await asyncio.sleep(0.005)
            task.cancel()
    assert task.cancelled()
    assert told == ["cleared"]


async def test_a_file_that_opens_after_the_cancellation_is_closed() -> None:
    file, loop = io.BytesIO(), asyncio.get_running_loop()

    def open_file() -> io.BytesIO:
        loop.call_soon_threadsafe(caller.cancel)
        return file

    async with asyncio.TaskGroup() as group:
        caller = group.create_task(open_in_thread(open_file))
    assert caller.cancelled()
    assert file.closed
