"""Lets engine code report why a task's current step is delayed.

Waits for plugins and mounts can take minutes, so stopping the agent cancels them.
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
    """Call `listener` with the reason for each delay in the block, and "" after it."""
    listeners = [listener]
    token = _listeners.set(listeners)
    try:
        yield
    finally:
        listeners.clear()  # asyncio tasks that the block has started keep the variable
        _listeners.reset(token)


def report_delay(reason: str) -> None:
    """Report why the current step is delayed; "" clears the reason."""
    for listener in _listeners.get():
        listener(reason)


@contextmanager
def cancelled_at_stop() -> Iterator[None]:
    """Register a wait for a plugin or mount, so agent shutdown can cancel it."""
    wait = object()
    if (task := asyncio.current_task()) is not None:
        _waits[wait] = task, _listeners.get()
    try:
        yield
    finally:
        _waits.pop(wait, None)


def cancel_waits(earlier: Collection[object] = ()) -> None:
    """During agent shutdown, keep cancelling slow waits for plugins and mounts.

    The next agent cleans up. Waits inside task steps are skipped: the task would only retry.
    """
    lasting = (_waits[wait] for wait in earlier if wait in _waits)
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
    """Time out a child process that may block on these remote mounts, if any."""
    if not mounts:
        yield
        return
    what = f"the mount of {' or '.join(mounts)}"
    try:
        with delayed_by(f"waits for {what}"):
            async with asyncio.timeout(seconds):
                yield
    except TimeoutError as error:
        raise Unavailable(f"{what} did not respond within {seconds:g} s") from error
