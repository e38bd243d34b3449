"""A client that stops reading a backup keeps no other client out."""

import asyncio

import pytest

from manager.backup.browsing.read_slots import READS_AT_ONCE, STALLED_SECONDS, ReadSlots
from shoal.model.errors import ResourceExhausted


@pytest.mark.looptime
async def test_longest_stalled_read_gives_its_slot_to_a_new_one() -> None:
    slots, resumed = ReadSlots(), asyncio.Event()

    async def read() -> None:
        async with slots.taken(), slots.waiting_for_client():
            await resumed.wait()

    async def displaced_read() -> None:
        with pytest.raises(TimeoutError):
            await read()

    async with asyncio.TaskGroup() as group:
        group.create_task(displaced_read())
        for _ in range(READS_AT_ONCE - 1):
            group.create_task(read())
        await asyncio.sleep(1)
        with pytest.raises(ResourceExhausted):
            await read()
        await asyncio.sleep(STALLED_SECONDS)
        async with slots.taken():
            resumed.set()
