"""Run blocking calls that may hang, each in a thread of its own.

`asyncio.to_thread` shares a small pool: six threads on a machine with two processors. A few
calls that wait for an unreachable file server or name server would occupy all of them and stop
the whole agent.
"""

import asyncio
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

_MAX_LOOKUPS = 32  # concurrent lookups


async def run_in_dedicated_thread(work: Callable[[], T]) -> T:
    """Run blocking `work` in its own daemon thread, and return its result."""
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()  # a caller can be cancelled, a running thread cannot

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:  # noqa: BLE001 - raised in the caller
            result.set_exception(error)

    threading.Thread(target=run, name="apart", daemon=True).start()
    return await asyncio.wrap_future(result)


def resolve_names_in_dedicated_threads(loop: asyncio.AbstractEventLoop) -> None:
    """Make the event loop resolve host names in dedicated threads, for libraries too.

    An unresponsive name server blocks a lookup for half a minute.
    """
    slots = asyncio.Semaphore(_MAX_LOOKUPS)

    async def getaddrinfo(host: Any, port: Any, **options: int) -> Any:
        async with slots:
            return await run_in_dedicated_thread(
                partial(socket.getaddrinfo, host, port, **options)
            )

    loop.getaddrinfo = getaddrinfo  # type: ignore[method-assign]
