"""Keeps long work from holding the event loop."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar

from shoal.common.clock import monotonic

T = TypeVar("T")
_TURN_SECONDS = 0.005
LARGE_BYTES = 32 << 10
"""JSON of this size can take several turns to check."""


class Pace:
    """The turns of one piece of work."""

    def __init__(self) -> None:
        self._turn_ends = monotonic() + _TURN_SECONDS

    async def pause(self) -> None:
        """Let other tasks run if this one has had its turn."""
        if monotonic() > self._turn_ends:
            await asyncio.sleep(0)
            self._turn_ends = monotonic() + _TURN_SECONDS


async def paced(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, with pauses for other tasks."""
    pace = Pace()
    for item in items:
        yield item
        await pace.pause()


async def in_thread_if_large(size: int, work: Callable[[], T]) -> T:
    """Do work whose time grows with `size` bytes of JSON."""
    return await asyncio.to_thread(work) if size > LARGE_BYTES else work()
