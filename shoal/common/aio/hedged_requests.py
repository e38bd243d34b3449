"""Hedged requests: repeat a request while the first one is still pending.

TCP resends a lost SYN after 1 s, and other segments after 0.2 s, doubling each time. A check
with a short deadline cannot wait for that. Only for idempotent requests.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from shoal.common.aio.background_loops import outcome_of


async def hedged[T](
    request: Callable[[], Coroutine[Any, Any, T]], interval: float, attempts: int | None = None
) -> T:
    """Start `request` every `interval` seconds; the first outcome wins.

    The other requests are cancelled. Without `attempts`, the caller sets the time limit.

    Raises:
        TimeoutError: all `attempts` are pending. Unlike a deadline, this limit grows when the
            event loop is too busy to notice a response.
    """
    started: list[asyncio.Task[T | Exception]] = []
    async with asyncio.TaskGroup() as group:
        while not any(task.done() for task in started) and len(started) != attempts:
            started.append(group.create_task(outcome_of(request), name="hedged request"))
            await asyncio.wait(started, timeout=interval, return_when=asyncio.FIRST_COMPLETED)
        outcome = next((task.result() for task in started if task.done()), TimeoutError())
        for task in started:
            task.cancel()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
