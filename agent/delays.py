"""Tells a task what one of its steps waits for, however deep in the engine that happens.

The agent's stop cancels such waits, because they may last for minutes.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar

from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_NOTICED_SECONDS = 3.0
MOUNT_SECONDS = 120.0
_STOP_SECONDS = 0.25
_listeners: ContextVar[Sequence[Callable[[str], None]]] = ContextVar("delays", default=())
_waits: dict[object, tuple[asyncio.Task[object], Sequence[object]]] = {}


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
def cancelled_at_stop() -> Iterator[None]:
    """Mark a wait for a plugin or a mount, for `cancel_waits`."""
    wait = object()
    if (task := asyncio.current_task()) is not None:
        _waits[wait] = task, _listeners.get()
    try:
        yield
    finally:
        _waits.pop(wait, None)


def cancel_waits(earlier: Collection[object] = ()) -> None:
    """From now on, cancel each marked wait that lasts; the next agent cleans up after it.

    One with a listener is left to that owner's end: a task would only try its step again.
    """
    lasting = (_waits[each] for each in earlier if each in _waits)
    for task in {task for task, listeners in lasting if not listeners}:
        task.cancel()
    asyncio.get_running_loop().call_later(_STOP_SECONDS, cancel_waits, list(_waits))


@contextmanager
def delayed_by(reason: str) -> Iterator[None]:
    """Report the reason if the block takes more than a few seconds."""
    loop = asyncio.get_running_loop()
    timer = loop.call_later(_NOTICED_SECONDS, report_delay, reason)
    try:
        with cancelled_at_stop():
            yield
    finally:
        timer.cancel()
        if monotonic() >= timer.when():
            report_delay("")


@asynccontextmanager
async def mount_deadline(
    mounts: Sequence[str], seconds: float = MOUNT_SECONDS
) -> AsyncIterator[None]:
    """Limit the wait for a child process that may touch these remote mounts, if any."""
    if not mounts:
        yield
        return
    what = f"the mount of {' or '.join(mounts)}"
    try:
        with delayed_by(f"waits for {what}"):
            async with asyncio.timeout(seconds):
                yield
    except TimeoutError as error:
        raise Unavailable(f"{what} does not answer within {seconds:g} s") from error
