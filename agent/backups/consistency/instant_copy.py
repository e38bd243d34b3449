"""Brings a copy of files that are in use to one instant, within the bounds of a pause.

A database recovers from such files as after a power cut, but often not from files that were
read one after another. The writers are paused only while the last changes are copied.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace

from agent.disk.change_times import CLOCK_LAG_NS
from agent.disk.room_guard import room_guard
from shoal.common.linux.disk_space import may_share_blocks
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.room import CopySize

PAUSE_SECONDS = 5.0
SETTLED_SECONDS = 2
"""Younger files are copied again during the pause, so this must be short."""
_REHEARSALS = 3
_REHEARSED_SHARE = 0.4
"""A pass without a pause must first end within this share of the limit."""
_TOO_SLOW = "it would pause the service for too long"
Pause = Callable[[], AbstractAsyncContextManager[None]]


class PauseFailed(FailedPrecondition):
    """The writers were paused in vain, so they are not paused again for a smaller copy."""


class Copy(Protocol):
    """A copy that is made in passes, each of which copies what has changed since the last."""

    async def rehearse(self) -> float:
        """Make a pass without a pause. Return the seconds that a pause would have taken."""

    async def complete(self) -> str:
        """Make the pass during the pause. Return why the copy is unusable, or ""."""


async def copy_instant(copy: Copy, pause: Pause) -> int:
    """Make all passes of a copy, or raise. Return the least ctime of later changes.

    No pause begins that is likely to reach its limit.
    """
    await copy.rehearse()  # the first pass copies everything, so its time says nothing
    for _ in range(_REHEARSALS):
        if await copy.rehearse() < PAUSE_SECONDS * _REHEARSED_SHARE:
            break
    else:
        raise FailedPrecondition(_TOO_SLOW)
    try:
        async with pause(), asyncio.timeout(PAUSE_SECONDS):
            instant = time.time_ns()
            await asyncio.sleep(CLOCK_LAG_NS / 1e9)  # also lets direct I/O end
            failure = await copy.complete()
    except TimeoutError as error:
        raise PauseFailed(_TOO_SLOW) from error
    if failure:
        raise PauseFailed(failure)
    return instant


@asynccontextmanager
async def guarding_room(target: Path, title: str, size: CopySize) -> AsyncIterator[None]:
    """Like `room_guard`, for a copy that may share the blocks of its original."""
    if await asyncio.to_thread(may_share_blocks, target):
        size = replace(size, least=0)
    async with room_guard(target, title, size):
        yield
