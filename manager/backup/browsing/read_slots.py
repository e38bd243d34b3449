"""Limits how many backups the leader reads at once."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shoal.common.clock import monotonic
from shoal.model.errors import ResourceExhausted

READS_AT_ONCE = 4
"""Each runs restic, which holds the index of its repository in memory."""
STALLED_SECONDS = 30.0
_UNREAD_SECONDS = 1800.0


class ReadSlots:
    """A client may pause its download, as a pager does, until another one needs its slot."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(READS_AT_ONCE)
        self._waiting_since: dict[asyncio.Timeout, float] = {}

    @asynccontextmanager
    async def taken(self) -> AsyncIterator[None]:
        if self._slots.locked() and not self._end_stalled_read():
            raise ResourceExhausted(
                f"the leader is reading {READS_AT_ONCE} backups already: try again when one"
                " of those copies has ended"
            )
        async with self._slots:
            yield

    @asynccontextmanager
    async def waiting_for_client(self) -> AsyncIterator[None]:
        """Raise `TimeoutError` if the block takes too long."""
        async with asyncio.timeout(_UNREAD_SECONDS) as timeout:
            self._waiting_since[timeout] = monotonic()
            try:
                yield
            finally:
                self._waiting_since.pop(timeout, None)

    def _end_stalled_read(self) -> bool:
        for timeout, since in self._waiting_since.items():  # the longest wait is the first
            if monotonic() - since >= STALLED_SECONDS and not timeout.expired():
                del self._waiting_since[timeout]
                timeout.reschedule(0)
                return True
        return False
