"""Shows progress on stderr: redrawn in place on a terminal, otherwise line by line."""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Protocol

from shoal.cli.apps.progress.display_text import plain_text, subject
from shoal.common.clock import monotonic
from shoal.model.api.apps.deploys import Progress

_COUNTS_SECONDS = 5


class Display(Protocol):
    """A progress display with one row per object, keyed by kind and name."""

    def update(self, progress: Progress) -> None: ...

    def discard(self, kind: str, name: str) -> None:
        """Remove a row whose result is reported elsewhere."""

    def output(self, name: str, line: str) -> None:
        """Show a line of build output."""

    def note(self, text: str) -> None:
        """Print a notice that stays on the screen."""

    def paused(self) -> AbstractContextManager[None]:
        """Pause the display for a prompt."""


def say(text: str) -> None:
    """Print untrusted text as one line on stderr, with its control characters escaped.

    So a file name or a log line within the text cannot start a line of its own. Only line
    breaks before the text are kept.

    If the pipe is closed (`| head`), the text is dropped: a deploy must not stop halfway.
    """
    line = text.lstrip("\n")
    try:
        print(text.removesuffix(line) + plain_text(line), file=sys.stderr)
    except BrokenPipeError:
        with open(os.devnull, "wb") as sink:
            os.dup2(sink.fileno(), sys.stderr.fileno())


def say_lines(text: str) -> None:
    """Print a message that Shoal has divided into lines, such as a list of refusals."""
    for line in text.split("\n"):
        say(line)


@contextmanager
def open_display(title: str, mode: str) -> Iterator[Display]:
    """Yield the display for a value of `--progress`."""
    display = None
    if mode != "plain" and sys.stderr.isatty():
        from shoal.cli.apps.progress.terminal_display import (
            terminal_display,  # rich is slow to import
        )

        display = terminal_display(title)
    if display is None:
        yield PlainDisplay()
        return
    with display.live:
        try:
            yield display
        finally:
            display.has_ended = True


class PlainDisplay:
    """Line-by-line progress, for CI logs and pipes. A canary's counts are thinned out."""

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], tuple[Progress, float]] = {}

    def update(self, progress: Progress) -> None:
        key, now = (progress.kind, progress.name), monotonic()
        last, shown_at = self._last.get(key, (None, now))
        is_recent = now - shown_at < _COUNTS_SECONDS
        if last == progress or (last and is_recent and _only_counts_differ(last, progress)):
            return
        self._last[key] = progress, now
        say(f" {subject(progress)}  {progress.state}  {progress.detail}")

    def discard(self, kind: str, name: str) -> None:
        self._last.pop((kind, name), None)

    def output(self, name: str, line: str) -> None:
        say(f"   {name} | {line}")

    def note(self, text: str) -> None:
        say(text)

    def paused(self) -> AbstractContextManager[None]:
        return nullcontext()


def _only_counts_differ(one: Progress, other: Progress) -> bool:
    before, after = (re.sub(r"\d+ of \d+", "", row.detail) for row in (one, other))
    return one.state == other.state == "Canary" and before == after
