"""Run blocking calls that may hang, each in a thread of its own.

`asyncio.to_thread` shares a small pool: six threads on a machine with two processors. A few
calls that wait for an unreachable file server or name server would occupy all of them and stop
the whole daemon.
"""

import asyncio
import socket
import threading
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from functools import partial
from typing import Any

_MAX_LOOKUPS = 64


async def run_in_dedicated_thread[T](work: Callable[[], T]) -> T:
    """Run blocking `work` in its own daemon thread, and return its result."""
    return await asyncio.wrap_future(_start(work))


def _start[T](work: Callable[[], T]) -> Future[T]:
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()  # a caller can be cancelled, a running thread cannot

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:  # noqa: BLE001 - raised in the caller
            result.set_exception(error)

    threading.Thread(target=run, name="apart", daemon=True).start()
    return result


class Lookups[T]:
    """Asks one outside service, in at most `limit` daemon threads.

    Callers with the same question share a thread, also one whose caller has given up. So a
    question that is never answered takes one thread, however often it is asked.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._running: dict[Hashable, Future[T]] = {}

    async def ask(self, question: Hashable, work: Callable[[], T]) -> T:
        """Return the result of `work`. The caller sets the timeout."""
        while True:
            self._running = {
                key: call for key, call in self._running.items() if not call.done()
            }
            if question not in self._running and len(self._running) < self._limit:
                self._running[question] = _start(work)
            if question in self._running:
                return await asyncio.wrap_future(self._running[question])
            others = [asyncio.wrap_future(other) for other in self._running.values()]
            try:
                await asyncio.wait(others, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for other in others:
                    if not other.cancel():
                        other.exception()  # its own caller gets it


def resolve_names_in_dedicated_threads(loop: asyncio.AbstractEventLoop) -> None:
    """Make the event loop resolve host names in dedicated threads, for libraries too.

    An unresponsive name server blocks a lookup for half a minute.
    """
    lookups = Lookups[Any](_MAX_LOOKUPS)

    async def getaddrinfo(host: Any, port: Any, **options: int) -> Any:
        look_up = partial(socket.getaddrinfo, host, port, **options)
        return await lookups.ask((host, port, *options.items()), look_up)

    loop.getaddrinfo = getaddrinfo  # type: ignore[method-assign]
