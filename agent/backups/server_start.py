"""Tells a temporary container that starts its server from one that waits for the network."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from agent.backups.served_directories import served_directories
from agent.engine.container import Container
from agent.engine.engine import Engine
from shoal.common.linux.process_files import STATE, stat_fields
from shoal.model.errors import Conflict, NotFound

_POLL_SECONDS = 0.25
_NOTICED_POLLS, _IDLE_POLLS = 20, 60
_MOST_POLLS = 480
"""For a script that waits without a pause."""


class Delay(str):
    """A step of a job that explains a wait. A restore shows no steps before the first one."""

    __slots__ = ()


async def starts_server(
    engine: Engine, container: Container, on_delay: Callable[[], Awaitable[None]]
) -> bool:
    """Wait until a server opens a data directory; False if the container exits or only waits.

    Time in which a process computes or uses the disk is not waiting, so a slow host gets the
    same answer. `on_delay` is called once, after some seconds of waiting.
    """
    idle = 0
    for _ in range(_MOST_POLLS):
        if not container.state.running or idle == _IDLE_POLLS:
            break
        with suppress(Conflict, NotFound):  # it has just exited
            pids = await engine.runtime.pids(container.id)
            if await asyncio.to_thread(served_directories, pids):
                return True
            if not await asyncio.to_thread(_is_any_busy, pids):
                idle += 1
                if idle == _NOTICED_POLLS:
                    await on_delay()
        await asyncio.sleep(_POLL_SECONDS)
    return False


def _is_any_busy(pids: Iterable[int]) -> bool:
    return any(fields[STATE] in ("R", "D") for fields in map(stat_fields, pids) if fields)
