"""Reads and follows logs for many readers, without blocking the agent's event loop.

A single thread serves all readers, one block at a time: because of the GIL, more threads would
only delay the event loop further. Followers wait with `watch`. Created by the engine; used by
the API and `agent.logs.forwarding`.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Self

from agent.logs.files import OpenLog
from agent.logs.lines import LineAssembler, LogLine
from agent.logs.query import LogQuery, Span, find_span
from agent.logs.watch import LogWatch, Pace, watch_log
from shoal.common.clock import monotonic
from shoal.common.linux.inotify import Inotify

_BLOCK = 128 * 1024  # about 1 ms of work, the longest delay for the event loop
_BATCH_SECONDS = 0.1  # how long a follower of a busy log collects lines
_BATCH_BYTES = 16 * 1024  # or until about this size, which fits a UDP log server's buffer

type Convert[T] = Callable[[list[LogLine]], T]
"""Converts a batch of lines for the reader; runs in the thread."""


class LogReader:
    """Reads any number of logs at once; use it in a `with` statement."""

    def __init__(self, watches: Inotify) -> None:
        self._watches = watches
        self._thread = ThreadPoolExecutor(1, "logs")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._thread.shutdown()

    async def lines(
        self, directory: Path, query: LogQuery, ended: asyncio.Event
    ) -> AsyncGenerator[LogLine]:
        """Yield the lines one by one; see `read`."""
        async with contextlib.aclosing(self.read(directory, query, ended, list)) as blocks:
            async for block in blocks:
                for line in block:
                    yield line

    async def read[T](
        self, directory: Path, query: LogQuery, ended: asyncio.Event, convert: Convert[T]
    ) -> AsyncGenerator[T]:
        """Yield the lines in order, oldest first, in blocks converted by `convert`.

        Close the generator after use. `ended` is set when the container has exited: a follower
        then reads the rest and stops.
        """
        loop = asyncio.get_running_loop()
        cursor = _LogCursor(directory, query, convert)
        with contextlib.ExitStack() as stack:
            watch, pace = None, Pace(polls_a_write=1)
            if query.follow:
                watch = stack.enter_context(watch_log(self._watches, directory))
            stack.callback(self._thread.submit, cursor.close)
            has_ended = ended.is_set()  # checked before reading, so that no last line is missed
            search = cursor.find_start(has_ended=has_ended)
            while await loop.run_in_executor(self._thread, next, search, None) is not None:
                pass
            while True:
                has_more = True
                while has_more:
                    has_more, lines = await loop.run_in_executor(
                        self._thread, cursor.read_block
                    )
                    if lines is not None:
                        yield lines
                if watch is None or has_ended or cursor.is_past_end:
                    break
                await _change_or_end(watch, pace, cursor.offset, ended)
                has_ended = ended.is_set()
            if (last_lines := cursor.last_lines()) is not None:
                yield last_lines


class _LogCursor[T]:
    """One reader's position in a log. Its methods block, and are called in the thread."""

    def __init__(self, directory: Path, query: LogQuery, convert: Convert[T]) -> None:
        self._directory = directory
        self._query = query
        self._convert = convert
        self._first = query.first_time
        self._last = query.last_time
        self._log: OpenLog | None = None
        self._span = Span(0, 0, LineAssembler())
        self.offset = 0
        self.is_past_end = False  # all lines before `until` were read

    def find_start(self, *, has_ended: bool) -> Iterator[bool]:
        """Find the first line; one step per iteration."""
        self._log = OpenLog(self._directory)
        for span in find_span(self._log, self._query, has_ended=has_ended):
            if span is not None:
                self._span, self.offset = span, span.start
            yield True

    def read_block(self) -> tuple[bool, T | None]:
        """Read a block; return whether more can be read now, and the completed lines."""
        data = self._next_block()
        if self._log is None or not data or self.is_past_end:
            return False, None
        self.offset += len(data)
        lines = self._span.assembler.feed(data)
        if self._last and lines and lines[-1].time > self._last:
            lines = [line for line in lines if line.time <= self._last]
            self.is_past_end = True
        if self._first and self._query.follow:  # `since` may be in the future
            lines = [line for line in lines if line.time >= self._first]
        has_more = self.offset < self._log.end or self._log.open_files > 1
        return has_more, self._convert(lines) if lines else None

    def last_lines(self) -> T | None:
        """Return the trailing lines that lack a newline."""
        unfinished = self._span.assembler.unfinished_lines
        lines = [line for line in unfinished if line.time >= self._first]
        return self._convert(lines) if lines and not self.is_past_end else None

    def close(self) -> None:
        if self._log is not None:
            self._log.close()

    def _next_block(self) -> bytes:
        if self._log is None:
            return b""
        self._log.close_before(self.offset)
        if not self._query.follow:
            return self._log.read(self.offset, min(_BLOCK, self._span.end - self.offset))
        data = self._log.read(self.offset, _BLOCK)
        while not data and self._log.open_next():
            data = self._log.read(self.offset, _BLOCK)
        if data and self._log.open_files == 1:
            self._log.open_next()  # early, so that rotation cannot delete it first
        return data


async def _change_or_end(
    watch: LogWatch, pace: Pace, offset: int, ended: asyncio.Event
) -> None:
    """Wait for the next write or batch of lines, or until the container exits."""

    async def end_wait() -> None:
        await ended.wait()
        watch.changed.set()

    pause = min(_BATCH_SECONDS, _BATCH_BYTES / max(1, pace.bytes_a_second))
    is_busy = pace.should_poll(monotonic(), offset, pause)
    async with asyncio.TaskGroup() as group:
        ending = group.create_task(end_wait())
        await (watch.pause(pause) if is_busy else watch.next_write())
        ending.cancel()
