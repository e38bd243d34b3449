"""Limits how many processes start at once, without letting a hung start block the others."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

from shoal.common.aio.stalls import AwakeTimer

_HELD_SECONDS = 5.0


class StartSlots:
    """A semaphore whose holders lose their slot after a few seconds, and go on without it."""

    def __init__(self, count: int) -> None:
        self._free = asyncio.Semaphore(count)

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        await self._free.acquire()
        with ExitStack() as held:
            held.callback(self._free.release)
            held.callback(AwakeTimer(_HELD_SECONDS, held.close).cancel)
            yield
