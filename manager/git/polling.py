"""Lists the branches of one repository: every minute, and when somebody asks."""

import asyncio
from collections.abc import Awaitable, Callable

from manager.git.branches import Poll
from shoal.common.aio.rate_limit import Rate, RateLimit
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.model.git.jobs import Branches, Failed

POLL_SECONDS = 60.0
_RATE = Rate(burst=10, per_second=0.5)


class Poller:
    """A request during a poll causes one more, so the last push is always seen.

    Attributes:
        ended: the number of the poll that `last` is the result of.
    """

    def __init__(
        self, listing: Callable[[], Awaitable[Branches | Failed]], clock: Clock
    ) -> None:
        self._listing = listing
        self._clock = clock
        self._limit = RateLimit(_RATE)
        self._is_wanted = asyncio.Event()
        self._due = monotonic()
        self._begun = self.ended = 0
        self.last: Poll | None = None

    def ask(self) -> int:
        """Ask for a poll that begins after now, and return its number."""
        self._is_wanted.set()
        return self._begun + 1

    async def poll_once(self) -> None:
        await wait_for_event(self._is_wanted, max(0.0, self._due - monotonic()))
        while seconds := self._limit.take("", monotonic()):  # noqa: ASYNC110 - a timer
            await asyncio.sleep(seconds + 0.001)
        self._is_wanted.clear()
        self._begun += 1
        self._due = monotonic() + POLL_SECONDS
        result = await self._listing()
        self.last, self.ended = Poll(self._clock.now(), result), self._begun
