"""Finish work even if its caller is cancelled, for clean-up that must be complete.

A client may disconnect at any time, also while the result of its request is being removed.
Otherwise a cancellation would drop work that a thread has not begun yet, and every later step.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar


class _Closable(Protocol):
    def close(self) -> object: ...


T = TypeVar("T")
C = TypeVar("C", bound=_Closable)


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Return the result of `work`. A cancellation is raised only after the work has ended."""
    task = asyncio.create_task(work)  # noqa: TID251 - this function waits for it
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait((task,))
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        if not task.cancelled() and (failure := task.exception()) is not None:
            raise cancelled from failure
        raise cancelled
    return task.result()


async def open_in_thread(open_file: Callable[[], C]) -> C:
    """Open a file in a thread. If the caller is cancelled meanwhile, the file is closed.

    With `asyncio.to_thread` it would be opened all the same, perhaps after the caller has
    cleaned up, and nobody would close it.
    """
    opened: list[C] = []
    try:
        await uninterrupted(asyncio.to_thread(lambda: opened.append(open_file())))
    except asyncio.CancelledError:
        for file in opened:
            file.close()
        raise
    return opened[0]
