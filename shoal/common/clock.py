"""The only reader of the system clock. I/O code takes a `Clock`; pure code takes `now`."""

import asyncio
import time
from datetime import UTC, datetime
from typing import Protocol


class Clock(Protocol):
    """Wall-clock time, for timestamps."""

    def now(self) -> datetime:
        """Return the current time in UTC, with its time zone."""
        ...


class SystemClock:
    """The machine's clock."""

    def now(self) -> datetime:
        return datetime.now(UTC)  # noqa: TID251 - the only place that may


def monotonic() -> float:
    """Return seconds that never go backwards, for delays and deadlines.

    Inside an event loop this is the loop's time, which tests and the simulation control.
    """
    try:
        return asyncio.get_running_loop().time()
    except RuntimeError:
        return time.monotonic()
