"""The timeout of a request to the store that its caller repeats.

It is short, because etcd loses requests when its Raft leader changes. But an overloaded store
may need longer for every request, and would never be heard. So it grows after several misses.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import monotonic

_TOLERATED_MISSES = 3
"""A change of etcd's Raft leader causes fewer."""
_MAX_SECONDS = 8.0


class GrowingTimeout:
    """Doubles with each further miss, until a request is as quick as usual again."""

    def __init__(self, seconds: float) -> None:
        self._usual = self._seconds = seconds
        self._misses = 0

    @asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        """Limit the block's time; raises `TimeoutError`."""
        began = monotonic()
        try:
            async with awake_timeout(self._seconds):
                yield
        except TimeoutError:
            self._misses += 1
            if self._misses >= _TOLERATED_MISSES:
                self._seconds = min(2 * self._seconds, _MAX_SECONDS)
            raise
        if monotonic() - began < self._usual:
            self._misses, self._seconds = 0, self._usual
