"""Stops a long step of a backup or restore when something happens that would spoil it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from shoal.common.aio.concurrent import alongside

_CHECK_SECONDS = 0.25


@asynccontextmanager
async def guarded(check: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Call `check` repeatedly during the block; if it raises, so does the block."""

    async def watch() -> None:
        while True:
            await check()
            await asyncio.sleep(_CHECK_SECONDS)

    async with alongside(watch()):
        yield
