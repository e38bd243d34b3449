"""Shows a copy's bytes, rate and time left: as a bar on a terminal, otherwise as rare lines."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterator
from contextlib import ExitStack, contextmanager

from shoal.cli.apps.progress.display import Display, PlainDisplay, open_display
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Progress
from shoal.model.formats.units import format_size, go_duration
from shoal.model.volumes.copy_progress import STALLED_SECONDS, CopyMeter, CopyProgress

_TICK_SECONDS = 0.5
_FIRST_LINE_SECONDS, _LINE_SECONDS = 5.0, 30.0
_BAR_WIDTH = 12


def progress_text(progress: CopyProgress) -> str:
    """Describe a copy's progress.

    >>> progress_text(CopyProgress(done=10**9, total=3 * 10**9, rate=2e7))
    '1.0 GB of 3.0 GB, 20.0 MB/s, 1m40s left'
    >>> progress_text(CopyProgress(done=1500))
    '1.5 kB, 0 B/s'
    >>> progress_text(CopyProgress(done=1500, idle_seconds=70))
    '1.5 kB, no progress for 1m10s'
    """
    text = format_size(progress.done)
    if progress.total and progress.fraction is not None:
        text += f" of {format_size(progress.total)}"
    if progress.idle_seconds >= STALLED_SECONDS:
        return f"{text}, no progress for {go_duration(round(progress.idle_seconds))}"
    text += f", {format_size(round(progress.rate))}/s"
    if seconds := progress.seconds_left:
        rounded = go_duration(max(round(seconds), 1))
        text += f", {rounded.partition('m')[0] + 'm' if 'h' in rounded else rounded} left"
    return text


def _bar(progress: CopyProgress) -> str:
    if (fraction := progress.fraction) is None:
        return "Running"
    return f"[{'=' * int(fraction * _BAR_WIDTH):{_BAR_WIDTH}}]"


class CopyRow:
    """One copy in a display. `title` begins its lines, as in `Copying /uploads`.

    `name` tells its bar from others.
    """

    def __init__(self, display: Display, title: str, began: float, name: str = "") -> None:
        self._name = name
        self._display = display
        self._title = title
        self._line_at = began + _FIRST_LINE_SECONDS

    def show(self, progress: CopyProgress, now: float) -> None:
        if not isinstance(self._display, PlainDisplay):
            self._draw(_bar(progress), progress_text(progress))
        elif now >= self._line_at:
            self._line_at = now + _LINE_SECONDS
            self._display.note(f"{self._title}: {progress_text(progress)}")

    def finish(self, progress: CopyProgress) -> None:
        if not isinstance(self._display, PlainDisplay):
            self._draw("Done", format_size(progress.done), done=True)

    def discard(self) -> None:
        self._display.discard("copy", self._name)

    def _draw(self, state: str, detail: str, *, done: bool = False) -> None:
        row = Progress(kind="copy", name=self._name, state=state, detail=detail, done=done)
        self._display.update(row)


@contextmanager
def showing_copy(title: str, progress_at: Callable[[float], CopyProgress]) -> Iterator[None]:
    """Show a copy for as long as the block takes; a short one shows nothing.

    `progress_at` gets the monotonic time. It is called also while no data arrives, so a stalled
    copy shows a falling rate.
    """
    loop, began = asyncio.get_running_loop(), monotonic()
    row: CopyRow | None = None
    timer: asyncio.TimerHandle
    progress_at(began)

    def tick() -> None:
        nonlocal row, timer
        if row is None:
            display = stack.enter_context(open_display(printable(title), "auto"))
            row = CopyRow(display, title, began)
        now = monotonic()
        row.show(progress_at(now), now)
        timer = loop.call_later(_TICK_SECONDS, tick)

    with ExitStack() as stack:
        timer = loop.call_later(_TICK_SECONDS, tick)
        try:
            yield
        finally:
            timer.cancel()
        if row is not None:
            row.finish(progress_at(monotonic()))


async def shown_stream(
    title: str,
    chunks: AsyncIterable[bytes],
    total: int | None,
    size_of: Callable[[bytes], int] = len,
) -> AsyncGenerator[bytes]:
    """Pass on a stream, and show it as a copy until it ends or is closed.

    `size_of` returns the part of `total` that a chunk stands for.
    """
    meter = CopyMeter(total)
    with showing_copy(title, meter.progress):
        async for chunk in chunks:
            meter.add(size_of(chunk))
            yield chunk
