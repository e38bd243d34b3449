"""Shows progress on stderr: redrawn in place on a terminal, otherwise line by line."""

import os
import re
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import NamedTuple, Protocol

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.apps import Progress

_SPINNER = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
_OUTPUT_LINES = 5
_MAX_WIDTH = 120
_STATE_WIDTH = 9
_COUNTS_SECONDS = 5


class Display(Protocol):
    """A progress display with one row per object, keyed by kind and name."""

    def update(self, progress: Progress) -> None: ...

    def output(self, name: str, line: str) -> None:
        """Show a line of build output."""

    def note(self, text: str) -> None:
        """Print a notice that stays on the screen."""

    def paused(self) -> AbstractContextManager[None]:
        """Pause the display for a prompt."""


def say(text: str) -> None:
    """Print untrusted text on stderr, without control characters.

    If the pipe is closed (`| head`), the text is dropped: a deploy must not stop halfway.
    """
    try:
        for line in text.split("\n"):
            print(_plain(line), file=sys.stderr)
    except BrokenPipeError:
        with open(os.devnull, "wb") as sink:
            os.dup2(sink.fileno(), sys.stderr.fileno())


def _plain(line: str) -> str:
    text = Text.from_ansi(line.rstrip()).plain.expandtabs()
    return " " * (len(text) - len(text.lstrip())) + printable(text)


@contextmanager
def open_display(title: str, mode: str) -> Iterator[Display]:
    """Yield the display for a value of `--progress`."""
    console = Console(stderr=True)
    can_draw = sys.stderr.isatty() and console.is_interactive and not console.options.ascii_only
    if mode == "plain" or not can_draw:
        yield PlainDisplay()
        return
    display = TerminalDisplay(title, console)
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
        say(f" {_subject(progress)}  {progress.state}  {progress.detail}")

    def output(self, name: str, line: str) -> None:
        say(f"   {name} | {line}")

    def note(self, text: str) -> None:
        say(text)

    def paused(self) -> AbstractContextManager[None]:
        return nullcontext()


def _only_counts_differ(one: Progress, other: Progress) -> bool:
    before, after = (re.sub(r"\d+ of \d+", "", row.detail) for row in (one, other))
    return one.state == other.state == "Canary" and before == after


class _Row(NamedTuple):
    progress: Progress
    began: float
    changed: float

    @property
    def is_finished(self) -> bool:
        return self.progress.done or self.progress.failed


class TerminalDisplay:
    """Progress like `docker compose up`, drawn by a rich thread from copies of the state."""

    def __init__(self, title: str, console: Console) -> None:
        self.has_ended = False
        self._title = title
        self._console = console
        self._rows: dict[tuple[str, str], _Row] = {}
        self._output: deque[str] = deque(maxlen=_OUTPUT_LINES)
        self.live = Live(self, console=console, refresh_per_second=10, redirect_stdout=False)

    def update(self, progress: Progress) -> None:
        key, now = (progress.kind, progress.name), monotonic()
        before = self._rows.get(key)
        if before is None or before.progress != progress:
            self._rows[key] = _Row(progress, before.began if before else now, now)
            self._output.clear()

    def output(self, name: str, line: str) -> None:
        self._output.append(f"     {name} | {line}")

    def note(self, text: str) -> None:
        # rich counts the lines to erase, and writes only after releasing this lock. If its
        # thread drew more rows in between, the old title would stay on the screen.
        with self.live._lock:
            self._console.print(Text(_plain(text), style="yellow"), soft_wrap=True)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.live.stop()  # keeps the current rows on the screen
        self._rows = {}
        self.live.update(self)
        yield
        self.live.start()

    def __rich__(self) -> Group:
        rows = list(self._rows.values())
        if not rows:
            return Group()
        done = sum(row.progress.done and not row.progress.failed for row in rows)
        title = Text(
            f"[+] {self._title} {done}/{len(rows)}", "blue" if done == len(rows) else ""
        )
        width = max(len(_subject(row.progress)) for row in rows)
        state_width = max(_STATE_WIDTH, *(len(row.progress.state) for row in rows))
        if len(rows) >= self._console.height and not self.has_ended:
            rows.sort(key=lambda row: row.is_finished)  # the screen cuts off the last ones
        output = (
            Text(_plain(line), "dim", no_wrap=True, overflow="ellipsis")
            for line in self._output.copy()
        )
        return Group(title, *(self._line(row, width, state_width) for row in rows), *output)

    def _line(self, row: _Row, width: int, state_width: int) -> Text:
        progress, now = row.progress, monotonic()
        if progress.failed:
            mark, color = "✘", "red"
        elif progress.done:
            mark, color = "✔", "green"
        else:
            mark, color = "-" if self.has_ended else _SPINNER[int(now * 10) % 10], "yellow"
        line = Text.assemble(
            (f" {mark} ", color),
            f"{_subject(progress):{width}}  ",
            (f"{printable(progress.state):{state_width}}  ", color),
            printable(progress.detail),
        )
        seconds = f" {(row.changed if row.is_finished else now) - row.began:.1f}s"
        room = min(self._console.width, _MAX_WIDTH) - len(seconds) - 3  # ^C must not wrap
        line.truncate(max(room, 1), overflow="ellipsis", pad=True)
        return line.append(seconds, "blue")


def _subject(progress: Progress) -> str:
    return printable(f"{progress.kind.capitalize()} {progress.name}")
