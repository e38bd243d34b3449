"""Stops a long step of a backup or restore when something happens that would spoil it."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from shoal.common.aio.concurrent import alongside
from shoal.common.linux.disk_space import is_full
from shoal.model.errors import ResourceExhausted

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


async def check_room(directory: Path, subject: str) -> None:
    """Raise before a copy takes the last space from the containers that run on its disk."""
    usage = await asyncio.to_thread(shutil.disk_usage, directory)
    if is_full(usage.free, usage.total):
        raise ResourceExhausted(
            f"the node's disk has no room for {subject}: free some space, and try again"
        )
