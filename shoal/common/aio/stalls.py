"""Measures for how long a daemon was held up, so that this time counts against nobody else.

A throttled, swapping or paused process finds its timeouts expired although the responses are
waiting in its sockets. `awake_timeout` and `awake_time` leave out the stalls that
`watching_stalls` has measured. Without it, they are `asyncio.timeout` and `monotonic`. Leases
must not use them, because their time runs on in the store.
"""

import asyncio
import math
import time
from bisect import bisect_right
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar

from shoal.common.aio.pulse import beat
from shoal.common.clock import monotonic

TICK_SECONDS = 0.873
"""Up to this much of a stall goes unnoticed.

It is no multiple of a CPU quota's period, usually 100 ms, so the ticks sample all its phases.
"""
_QUICK_TICKS, _QUICK_FOR_SECONDS = 3, 60.0
"""After a stall, the ticks are closer for a while."""
_STALL_SECONDS = 0.1
_WAIT_SECONDS = 0.025
"""On a host that is merely busy, the kernel runs a process that wakes up sooner than this."""
_MAX_RECORDS = 512


class Stalls:
    """The times when something periodic was over `tolerance` seconds late.

    Other threads may read it.
    """

    def __init__(self, tolerance: float) -> None:
        self._tolerance = tolerance
        self._due = math.inf
        self._records = [(-math.inf, 0.0)]  # a stall's end, and the sum of all up to it

    def expect(self, due: float) -> None:
        """Note that it has happened now, and is next due at this monotonic time."""
        now, records = monotonic(), self._records
        late, self._due = now - self._due, due
        if late > self._tolerance:
            if len(records) >= _MAX_RECORDS:  # the older stalls are merged in pairs
                records = records[: _MAX_RECORDS // 2 : 2] + records[_MAX_RECORDS // 2 :]
            self._records = [*records, (now, records[-1][1] + late)]

    def since(self, start: float) -> float:
        """Return the seconds of stalls after a monotonic time, including one that goes on."""
        now, records = monotonic(), self._records
        seconds = 0.0
        if (late := now - self._due) > self._tolerance:
            # Rounded up, so that a timer that is almost due is not set again and again.
            steps = math.ceil(min(late, max(now - start, 0.0)) / self._tolerance)
            seconds = steps * self._tolerance
        first = bisect_right(records, (start, math.inf))
        if first < len(records):
            end, total = records[first]
            seconds += min(total - records[first - 1][1], end - start) + records[-1][1] - total
        return seconds


class StallWatch:
    """Measures how late the timers of the running event loop are. Each tick is a `beat`.

    Attributes:
        waited: the sum of the intervals between ticks at whose end the process had to wait for
            something other than its own work, such as a processor.
    """

    def __init__(self, period: float) -> None:
        self._period = period
        self.stalls = Stalls(_STALL_SECONDS)
        self.waited = 0.0
        self._set_timer()

    def stop(self) -> None:
        self._timer.cancel()
        self.stalls.expect(math.inf)

    def _set_timer(self) -> None:
        beat()
        self._ticked_at, self._worked = monotonic(), time.thread_time()
        has_stalled = self.stalls.since(self._ticked_at - _QUICK_FOR_SECONDS) > 0
        period = self._period / _QUICK_TICKS if has_stalled else self._period
        due = round(self._ticked_at / period + 1) * period
        self.stalls.expect(due)
        self._timer = asyncio.get_running_loop().call_at(due, self._tick)

    def _tick(self) -> None:
        now = monotonic()
        if now - self._timer.when() > _WAIT_SECONDS + time.thread_time() - self._worked:
            self.waited += now - self._ticked_at
        self._set_timer()


_WATCH: ContextVar[StallWatch | None] = ContextVar("stall watch", default=None)


@contextmanager
def watching_stalls(period: float = TICK_SECONDS) -> Iterator[StallWatch]:
    """Measure the event loop's stalls, for this task and those that it starts."""
    watch = StallWatch(period)
    token = _WATCH.set(watch)
    try:
        yield watch
    finally:
        _WATCH.reset(token)
        watch.stop()


def stalled_since(start: float) -> float:
    """Return for how many seconds this process has stalled after a monotonic time."""
    watch = _WATCH.get()
    return watch.stalls.since(start) if watch is not None else 0.0


def waited_seconds() -> float:
    """Return this process's `StallWatch.waited`."""
    watch = _WATCH.get()
    return watch.waited if watch is not None else 0.0


def awake_time() -> float:
    """Like `monotonic`, but it stands still while this process stalls."""
    return monotonic() - stalled_since(-math.inf)


def awake_timeout(seconds: float | None) -> AbstractAsyncContextManager[object]:
    """Like `asyncio.timeout`, but this process's stalls do not count."""
    if seconds is None or _WATCH.get() is None:
        return asyncio.timeout(seconds)
    return _awake_timeout(seconds)


@asynccontextmanager
async def _awake_timeout(seconds: float) -> AsyncIterator[None]:
    async with asyncio.timeout(None) as limit:
        timer = AwakeTimer(seconds, lambda: limit.reschedule(monotonic()))
        try:
            yield
        finally:
            timer.cancel()


class AwakeTimer:
    """Like `call_later`, but this process's stalls do not count."""

    def __init__(self, seconds: float, callback: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._start, self._seconds, self._callback = self._loop.time(), seconds, callback
        self._timer = self._loop.call_at(self._start + seconds, self._check)

    def cancel(self) -> None:
        self._timer.cancel()

    def _check(self) -> None:
        due = self._start + self._seconds + stalled_since(self._start)
        if due > self._timer.when():
            self._timer = self._loop.call_at(due, self._check)
        else:
            self._callback()
