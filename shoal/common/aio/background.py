"""Base class for objects that run asyncio tasks in the background."""

import asyncio
from collections.abc import Coroutine
from types import TracebackType
from typing import Any, Self


class TaskOwner:
    """An `async with` object that cancels its background tasks when it closes."""

    def __init__(self) -> None:
        self._group = asyncio.TaskGroup()
        self._started: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        await self._group.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for task in self._started:
            task.cancel()
        await self._group.__aexit__(kind, error, trace)

    def _start_task(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Start a task that is cancelled when the object closes.

        Tasks that must finish before closing should be created in `_group` instead.
        """
        _ = self._new_task(work, name)

    def _new_task(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Like `_start_task`, but return the task so the caller can cancel it."""
        task = self._group.create_task(work, name=name)
        self._started.add(task)
        task.add_done_callback(self._started.discard)
        return task

    async def _shielded[T](self, work: Coroutine[Any, Any, T], name: str) -> T:
        """Run work in the background and await it, shielded from cancellation.

        A client may disconnect at any time, but its operation must not be left half done.
        Unlike with `shoal.common.aio.uninterrupted`, the caller is cancelled at once.
        """
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def do() -> None:
            try:
                done = await work
            except asyncio.CancelledError:
                result.cancel()
                raise
            except Exception as error:  # noqa: BLE001 - raised in the caller
                if not result.cancelled():
                    result.set_exception(error)
            else:
                if not result.cancelled():
                    result.set_result(done)

        self._start_task(do(), name)
        return await result
