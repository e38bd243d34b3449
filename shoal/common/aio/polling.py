"""The pauses of every loop that polls a daemon, so that a waiting client costs it little."""

import asyncio

from shoal.common.clock import monotonic

FIRST_SECONDS = 0.2
_SHARE_OF_THE_WAIT = 0.1
_PER_SECOND_OF_ANSWER, _LONGEST_FOR_SLOW_ANSWERS = 2, 10.0


class Pace:
    """Backs off: a short wait ends promptly, and a long one takes a tenth longer at most.

    A pause grows up to `longest` seconds. It is also twice as long as the last poll took,
    so that clients slow down with an overloaded manager, unless the polls are `urgent`.
    """

    def __init__(self, longest: float = 5.0, *, urgent: bool = False) -> None:
        self._longest, self._urgent = longest, urgent
        self._began = self._polled_at = monotonic()

    async def pause(self) -> None:
        """Sleep until the next poll. The time since the last pause counts as the poll's."""
        now = monotonic()
        backoff = max(FIRST_SECONDS, (now - self._began) * _SHARE_OF_THE_WAIT)
        relief = min((now - self._polled_at) * _PER_SECOND_OF_ANSWER, _LONGEST_FOR_SLOW_ANSWERS)
        await asyncio.sleep(max(min(backoff, self._longest), 0 if self._urgent else relief))
        self._polled_at = monotonic()
