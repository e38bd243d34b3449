"""Timers that wake keys of the control loop without an event. Pure."""

import heapq
from collections.abc import Iterator
from datetime import datetime

Key = tuple[int, str]
"""A decider's position in the table, and the key to run it with."""

_MAX_OUTDATED = 100


class Timers:
    """One wake-up time per key, and a separate one for the retry of a failed key."""

    def __init__(self) -> None:
        self._times: dict[tuple[Key, bool], datetime] = {}
        # Also holds replaced times, until they are due or there are too many.
        self._queue: list[tuple[datetime, Key, bool]] = []

    def __len__(self) -> int:
        return len(self._queue)

    def set(self, key: Key, at: datetime, *, is_retry: bool = False) -> None:
        """Wake a key at the given time, replacing its previous timer."""
        if self._times.get((key, is_retry)) == at:
            return
        self._times[key, is_retry] = at
        heapq.heappush(self._queue, (at, key, is_retry))
        if len(self._queue) > 2 * len(self._times) + _MAX_OUTDATED:
            self._queue = [(at, *which) for which, at in self._times.items()]
            heapq.heapify(self._queue)

    def take_due(self, now: datetime) -> Iterator[Key]:
        """Yield the keys that are due, and clear their timers."""
        while self._queue and self._queue[0][0] <= now:
            at, key, is_retry = heapq.heappop(self._queue)
            if self._times.get((key, is_retry)) == at:
                del self._times[key, is_retry]
                yield key

    def seconds_until_next(self, now: datetime) -> float | None:
        """Return the time until a key may be due, or None if there is none."""
        return (self._queue[0][0] - now).total_seconds() if self._queue else None
