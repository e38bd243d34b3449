"""Finish work even if its caller is cancelled, for clean-up that must be complete.

A client may disconnect at any time, even during the cleanup of its request. The cancellation
would otherwise drop work that a thread has not started yet, and every later step.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol


class _Closable(Protocol):
    def close(self) -> object: ...


async def uninterrupted[T](work: Coroutine[Any, Any, T], patience: float | None = None) -> T:
    """Await `work`, deferring any cancellation until it has finished.

    With `patience`, the work itself is cancelled so many seconds after its caller.
    """
    task = asyncio.create_task(work)  # noqa: TID251 - this function waits for it
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait((task,), timeout=patience if cancelled else None)
            task.cancel()  # unless it is done, the patience is over
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        if not task.cancelled() and (failure := task.exception()) is not None:
            raise cancelled from failure
        raise cancelled
    return task.result()


async def open_in_thread[C: _Closable](open_file: Callable[[], C]) -> C:
    """Open a file in a thread. If the caller is cancelled meanwhile, the file is closed.

    With `asyncio.to_thread` it would still be opened, perhaps after the caller's cleanup, and
    leak.
    """
    opened: list[C] = []
    try:
        await uninterrupted(asyncio.to_thread(lambda: opened.append(open_file())))
    except asyncio.CancelledError:
        for file in opened:
            file.close()
        raise
    return opened[0]
