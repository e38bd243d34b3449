"""Tasks that end with the object that has started them."""

import asyncio

from shoal.common.aio.background import TaskOwner


class Waiting(TaskOwner):
    """Starts what would never end by itself."""

    def __init__(self) -> None:
        super().__init__()
        self.ended = 0

    def begin(self) -> None:
        self._start_task(self._wait(), "wait")

    async def _wait(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            self.ended += 1


async def test_all_of_them_end_with_it() -> None:
    async with asyncio.timeout(10), Waiting() as waiting:
        for _ in range(3):
            waiting.begin()
        await asyncio.sleep(0)
    assert waiting.ended == 3
