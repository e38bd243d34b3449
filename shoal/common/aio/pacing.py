"""Keeps long-running work from blocking the event loop."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable

from shoal.common.clock import monotonic

_TURN_SECONDS = 0.005
LARGE_BYTES = 32 << 10
"""JSON larger than this is validated in a thread, or it would block the event loop."""


class Pace:
    """Divides one piece of work into time slices."""

    def __init__(self) -> None:
        self._turn_ends = monotonic() + _TURN_SECONDS

    async def pause(self) -> None:
        """Yield to other tasks if the current time slice is used up."""
        if monotonic() > self._turn_ends:
            await asyncio.sleep(0)
            self._turn_ends = monotonic() + _TURN_SECONDS


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, with pauses for other tasks."""
    pace = Pace()
    for item in items:
        yield item
        await pace.pause()


async def in_thread_if_large[T](size: int, work: Callable[[], T]) -> T:
    """Run `work` in a thread if its JSON input of `size` bytes is large."""
    return await asyncio.to_thread(work) if size > LARGE_BYTES else work()
