"""Waits through outages of the managers, and tells the user what a command waits for."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.errors import Unavailable

T = TypeVar("T")

_QUIET_SECONDS, _LONGEST_QUIET_SECONDS = 20.0, 300.0
OUTAGE_SECONDS = 300.0
"""How long a command whose work has begun waits for the managers to respond again."""


class Reminder:
    """Says what a command waits for: after 20 seconds, and then ever more rarely.

    Each text begins like "Still waiting".
    """

    def __init__(self) -> None:
        self._quiet = _QUIET_SECONDS
        self.due_at = monotonic() + self._quiet

    def say_if_due(self, text: str) -> None:
        if monotonic() >= self.due_at:
            self.say(text)

    def say(self, text: str) -> None:
        print(printable(text), file=sys.stderr, flush=True)
        self._quiet = min(3 * self._quiet, _LONGEST_QUIET_SECONDS)
        self.due_at = monotonic() + self._quiet


@contextmanager
def reminding(text: str) -> Iterator[None]:
    """Remind the user for as long as the block takes."""
    loop, reminder = asyncio.get_running_loop(), Reminder()
    timer: asyncio.TimerHandle

    def remind() -> None:
        nonlocal timer
        reminder.say(text)
        timer = loop.call_at(reminder.due_at, remind)

    timer = loop.call_at(reminder.due_at, remind)
    try:
        yield
    finally:
        timer.cancel()


async def patiently(
    request: Callable[[], Awaitable[T]],
    seconds: float = 60.0,
    is_outage: Callable[[Unavailable], bool] = lambda _: True,
) -> T:
    """Repeat a request while the managers elect a leader or restart."""
    pace, reminder, deadline = Pace(), Reminder(), monotonic() + seconds
    while True:
        try:
            return await request()
        except Unavailable as error:
            if monotonic() > deadline or not is_outage(error):
                raise
            reminder.say_if_due(f"Still waiting for the cluster: {error}")
        await pace.pause()


async def read_progress(request: Callable[[], Awaitable[T]], command: str) -> T:
    """Read the state of work that goes on without this client. `command` also shows it."""
    try:
        return await patiently(request, OUTAGE_SECONDS)
    except Unavailable as error:
        raise Unavailable(
            f"{error}\n  The request is stored, and its work goes on once the cluster responds."
            f" `{command}` shows the result."
        ) from error


async def write_rest(request: Callable[[], Awaitable[T]], state: str) -> T:
    """Send a later step of a command, which is safe to repeat. `state` says what is stored.

    Only a manager's own outage names a time to retry. A storage that is down fails at once.
    """
    try:
        with reminding("Still waiting for the cluster to store the change"):
            return await patiently(
                request, OUTAGE_SECONDS, lambda error: error.retry_after is not None
            )
    except Unavailable as error:
        raise Unavailable(f"{error}\n  {state}: run this command again.") from error
