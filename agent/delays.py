"""Tells a task what one of its steps waits for, however deep in the engine that happens."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar

from shoal.model.errors import Unavailable

_NOTICED_SECONDS = 3.0
_MOUNT_SECONDS = 120.0
_listeners: ContextVar[Sequence[Callable[[str], None]]] = ContextVar("delays", default=())


@contextmanager
def reporting_delays(listener: Callable[[str], None]) -> Iterator[None]:
    """Call `listener` with the reason for each delay in the block, and with "" at its end."""
    listeners = [listener]
    token = _listeners.set(listeners)
    try:
        yield
    finally:
        listeners.clear()  # asyncio tasks that the block has started keep the variable
        _listeners.reset(token)


def report_delay(reason: str) -> None:
    """Report a reason at once; "" withdraws it."""
    for listener in _listeners.get():
        listener(reason)


@contextmanager
def delayed_by(reason: str) -> Iterator[None]:
    """Report the reason if the block takes more than a few seconds."""
    loop = asyncio.get_running_loop()
    timer = loop.call_later(_NOTICED_SECONDS, report_delay, reason)
    try:
        yield
    finally:
        timer.cancel()
        if loop.time() >= timer.when():
            report_delay("")


@asynccontextmanager
async def mount_deadline() -> AsyncIterator[None]:
    """Limit the wait for a child process that may touch a plugin's mount."""
    try:
        with delayed_by("waits for the mount of a plugin's volume"):
            async with asyncio.timeout(_MOUNT_SECONDS):
                yield
    except TimeoutError as error:
        message = f"the mount of a plugin's volume does not answer within {_MOUNT_SECONDS:g} s"
        raise Unavailable(message) from error
