"""Tells a temporary container that starts its server from one that waits for the network."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from agent.backups.served_directories import served_directories
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.network.connections.listening_sockets import open_ports
from shoal.common.aio.concurrent import alongside
from shoal.common.linux.process_files import STATE, stat_fields
from shoal.model.errors import Conflict, NotFound

_POLL_SECONDS = 0.25
_UNEXPLAINED_SECONDS = 10


class _Patience(NamedTuple):
    """How many polls a wait lasts: with every process idle, and in all."""

    idle_polls: int
    most_polls: int


_FOR_DATABASE = _Patience(idle_polls=60, most_polls=480)
"""15 idle seconds, or two minutes for a script that waits in a busy loop."""
_FOR_UNKNOWN_SERVER = _Patience(idle_polls=20, most_polls=2400)
"""Ten minutes, since nothing else waits for that server. A busy program may never listen."""


class Delay(str):
    """A step of a job that explains a wait. A restore shows no steps before the first one."""

    __slots__ = ()


async def starts_server(
    engine: Engine, container: Container, on_delay: Callable[[], Awaitable[None]]
) -> bool:
    """Wait until a server opens a data directory; False if the container exits or only waits.

    `on_delay` is called if that takes long.
    """
    return await _reaches(engine, container, served_directories, _FOR_DATABASE, on_delay)


async def wait_for_unknown_server(
    engine: Engine, container: Container, on_delay: Callable[[], Awaitable[None]]
) -> None:
    """Wait until a program opens a TCP port, exits, or has only waited for some seconds.

    Ports on loopback do not count: an image may run a server there to create its database.
    `on_delay` is called if the wait is long.
    """

    def is_listening(pids: Sequence[int]) -> bool:
        return bool(pids and open_ports(pids[0]))

    await _reaches(engine, container, is_listening, _FOR_UNKNOWN_SERVER, on_delay)


async def _reaches(
    engine: Engine,
    container: Container,
    condition: Callable[[Sequence[int]], object],
    patience: _Patience,
    on_delay: Callable[[], Awaitable[None]],
) -> bool:
    """Wait until the container's processes meet a blocking condition.

    Time in which a process computes or uses the disk is not waiting, so a slow host gets the
    same answer. `on_delay` is called at most once, after `_UNEXPLAINED_SECONDS`.
    """

    async def explain() -> None:
        await asyncio.sleep(_UNEXPLAINED_SECONDS)
        await on_delay()

    idle_polls = patience.idle_polls
    async with alongside(explain()):
        for _ in range(patience.most_polls):
            if not container.state.running or not idle_polls:
                break
            with suppress(Conflict, NotFound):  # it has just exited
                pids = await engine.runtime.pids(container.id)
                if await asyncio.to_thread(condition, pids):
                    return True
                if not await asyncio.to_thread(_is_any_busy, pids):
                    idle_polls -= 1
            await asyncio.sleep(_POLL_SECONDS)
    return False


def _is_any_busy(pids: Iterable[int]) -> bool:
    return any(fields[STATE] in ("R", "D") for fields in map(stat_fields, pids) if fields)
