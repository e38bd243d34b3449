"""Waits for the container of a one-off task, for `shoal run` and `shoal cp`."""

import shutil
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager

from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.apps.lifecycle import RunEvent
from shoal.model.errors import FailedPrecondition, Unavailable

_QUIET_SECONDS = 3.0
"""A start that takes longer says what it is waiting for."""


async def until_created(events: AsyncIterator[RunEvent], undone: str) -> RunEvent:
    """Return the first event that has a container. `undone` ends the error of a lost stream."""
    quiet_until = monotonic() + _QUIET_SECONDS
    with _status_line() as show:
        async for event in events:
            if event.error:
                raise FailedPrecondition(f"the task cannot start: {event.error}")
            if event.container_id:
                return event
            if monotonic() > quiet_until:
                show(f"{event.node}: {event.message}" if event.node else event.message)
    raise Unavailable(f"lost the connection to the manager; {undone}")


@contextmanager
def _status_line() -> Iterator[Callable[[str], None]]:
    """Show one changing line on a terminal, and erase it. A pipe gets only the output."""
    is_shown = False

    def show(text: str) -> None:
        nonlocal is_shown
        if sys.stderr.isatty():
            is_shown, width = True, shutil.get_terminal_size().columns - 1
            print(f"\r\x1b[K{printable(text)[:width]}", end="", file=sys.stderr, flush=True)

    try:
        yield show
    finally:
        if is_shown:
            show("")
