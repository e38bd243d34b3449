"""Tells the user what a command waits for, and limits the wait for one answer."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.errors import Unavailable

_QUIET_SECONDS, _LONGEST_QUIET_SECONDS = 20.0, 300.0
APP_QUIET_SECONDS = 7.0
"""A command that waits for an app names what it waits for within 10 seconds."""


class Reminder:
    """Says what a command waits for: after `quiet` seconds, and then ever more rarely.

    Each text begins like "Still waiting".
    """

    def __init__(self, quiet: float = _QUIET_SECONDS) -> None:
        self._quiet = quiet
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


@asynccontextmanager
async def answer_within(server: str, seconds: float = 60.0) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise Unavailable(f"{server} has not responded for {seconds:.0f} s") from error
