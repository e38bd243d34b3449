"""Background tasks are cancelled with the object that started them."""

import asyncio

from shoal.common.aio.background import TaskOwner


class Waiting(TaskOwner):
    """Starts tasks that wait forever."""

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


async def test_all_tasks_are_cancelled_when_their_owner_exits() -> None:
    async with asyncio.timeout(10), Waiting() as waiting:
        for _ in range(3):
            waiting.begin()
        await asyncio.sleep(0)
    assert waiting.ended == 3
