"""Pauses the writers of a volume. A file marks each, so that the next agent can resume it."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from weakref import WeakKeyDictionary

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.lifecycle.checks import check_running
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.listings import matching
from shoal.model.errors import ClusterError, Conflict, NotFound

_MARK = "paused-for-backup-"
_ATTEMPTS, _RETRY_SECONDS = 120, 0.5
_turns = WeakKeyDictionary[Engine, asyncio.Lock]()
"""One pause at a time: two volumes may have the same writer, and are backed up together."""


@asynccontextmanager
async def paused(
    engine: Engine, writers: Callable[[], Sequence[Container]]
) -> AsyncIterator[None]:
    """Pause the containers during the block; raise if one of them ran meanwhile."""

    async def resume(container: str) -> None:
        await uninterrupted(_resume(engine, container))

    async with _turns.setdefault(engine, asyncio.Lock()), AsyncExitStack() as stack:
        for container in (containers := writers()):
            check_running(container)  # a user's own pause must last
            if container.state.stop:  # a pause would use up its grace period
                raise Conflict("a container on the volume is stopping")
            stack.push_async_callback(resume, container.id)
            await uninterrupted(_pause(engine, container))
        yield
        # A stop resumes the processes, and the status stays `paused` until they have ended.
        states = (container.state for container in (*containers, *writers()))
        if any(state.status != "paused" or state.stop for state in states):
            raise Conflict("a container started or stopped on the volume meanwhile")


async def resume_left_over(engine: Engine) -> None:
    """Resume the containers that an earlier agent has paused."""
    for mark in await asyncio.to_thread(lambda: matching(engine.run_directory, f"{_MARK}*")):
        await _resume(engine, mark.name.removeprefix(_MARK))


async def _pause(engine: Engine, container: Container) -> None:
    await asyncio.to_thread((engine.run_directory / f"{_MARK}{container.id}").touch)
    await engine.lifecycle.pause(container)


async def _resume(engine: Engine, container: str) -> None:
    for attempts_left in reversed(range(_ATTEMPTS)):
        try:
            with suppress(Conflict, NotFound):  # it was stopped, resumed or removed
                await engine.lifecycle.unpause(engine.find(container))
            break
        except ClusterError, OSError:
            if not attempts_left:
                raise
            await asyncio.sleep(_RETRY_SECONDS)
    mark = engine.run_directory / f"{_MARK}{container}"
    await asyncio.to_thread(mark.unlink, missing_ok=True)
