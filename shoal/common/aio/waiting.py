"""Wait for an event with a timeout, or for input on a file descriptor."""

import asyncio
from collections.abc import Callable


async def wait_for_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait until the event is set; return False if `seconds` pass first."""
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False


async def wait_for_condition(
    changed: asyncio.Event, condition: Callable[[], object], seconds: float | None = None
) -> bool:
    """Check a condition whenever the event is set; return False if `seconds` pass first."""
    try:
        async with asyncio.timeout(seconds):
            while not condition():
                changed.clear()
                await changed.wait()
    except TimeoutError:
        return False
    return True


async def wait_until_readable(fd: int) -> None:
    """Wait until the descriptor has data, or all writers have closed it."""
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(fd, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(fd)
