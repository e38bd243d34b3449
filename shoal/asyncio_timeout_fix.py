"""Fix `asyncio.timeout` of Python before 3.11.4; Debian 12 has 3.11.2.

In those versions, if a task was ever cancelled, `asyncio.timeout` mistakes its own timeout for
another cancellation and raises CancelledError instead of TimeoutError: the task exits silently.
A `TaskGroup` leaves its parent task in this state if a child fails while the parent waits for
the others. See gh-102780 of CPython. The class itself is patched, because libraries use it too.
"""

import sys
from types import TracebackType

_FIXED_IN = (3, 11, 4)


def patch_asyncio_timeout() -> None:
    """Replace two methods of `asyncio.Timeout` if this Python has the bug."""
    if sys.version_info >= _FIXED_IN:
        return
    # Not at the top: it takes 40 ms, and `shoal dial-stdio` and `--help` need no event loop.
    import asyncio
    from asyncio import timeouts

    enter, leave = timeouts.Timeout.__aenter__, timeouts.Timeout.__aexit__

    async def entered(self: asyncio.Timeout) -> asyncio.Timeout:
        task = asyncio.current_task()
        self._requests_before = task.cancelling() if task is not None else 0  # type: ignore[attr-defined]
        return await enter(self)

    async def left(
        self: asyncio.Timeout,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        await leave(self, exc_type, exc_val, exc_tb)
        task = asyncio.current_task()
        ours = self.expired() and exc_type is asyncio.CancelledError and task is not None
        if ours and task.cancelling() <= self._requests_before:  # type: ignore[attr-defined, union-attr]
            raise TimeoutError from exc_val

    timeouts.Timeout.__aenter__ = entered  # type: ignore[method-assign]
    timeouts.Timeout.__aexit__ = left  # type: ignore[method-assign]
