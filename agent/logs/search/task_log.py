"""Reads one log in blocks of lines: forwards, backwards, or as it grows. Blocking."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from agent.logs.files import OpenLog
from agent.logs.lines import MAX_LINE_BYTES, RECORD, STDERR, STDOUT, LineAssembler, LogLine, utc
from agent.logs.query import assembler_at, find_record, next_record
from shoal.model.logs.search import LogSearch

# Small at first, because a page needs only a few lines of each of many logs.
_FIRST_BLOCK, _MAX_BLOCK = 16 << 10, 512 << 10
_FOLLOWED_BLOCK = 64 << 10
_MAX_MARGIN = 1 << 20
_MAX_LINE_REACH = 16 << 20
"""How far to go back for the beginning of a line. Parts of a longer line may overlap."""
MAX_LAG_BYTES = 16 << 20


class Block(NamedTuple):
    """The lines that end between two offsets, oldest first."""

    start: int
    end: int
    lines: list[LogLine]


def blocks(log: OpenLog, size: int, search: LogSearch) -> Iterator[Block]:
    """Yield the blocks of the first `size` bytes, in search order."""
    end = find_record(log, size, lambda time: time >= search.before) if search.before else size
    length = _FIRST_BLOCK
    if search.after:
        start = find_record(log, end, lambda time: time > search.after)
        assembler = exactly_begun_lines(log, start)
        while start < end:
            stop = min(start + length, end)
            yield Block(start, stop, _read(log, assembler, start, stop))
            start, length = start + length, min(2 * length, _MAX_BLOCK)
        return
    while end > 0:
        start, back = end, length
        while start >= end:  # a power cut may have left a stretch without records
            start, back = next_record(log, end - back, end)[0] if end > back else 0, 2 * back
        start, assembler = _before_long_lines(log, start)
        yield Block(start, end, _read(log, assembler, start, end))
        end, length = start, min(2 * length, _MAX_BLOCK)


def lines_before(
    log: OpenLog, offset: int, is_enough: Callable[[Sequence[LogLine]], bool]
) -> list[LogLine]:
    """Return enough of the lines before an offset, or about the last MiB of them."""
    length = _FIRST_BLOCK
    while True:
        start = next_record(log, offset - length, offset)[0] if offset > length else 0
        lines = _read(log, begun_lines(log, start), start, offset)
        if not start or length >= _MAX_MARGIN or is_enough(lines):
            return lines
        length *= 4


def lines_after(log: OpenLog, offset: int, size: int, count: int) -> list[LogLine]:
    """Return up to `count` lines after an offset, from about the next MiB."""
    if not count:
        return []
    lines: list[LogLine] = []
    assembler, end = begun_lines(log, offset), min(size, offset + _MAX_MARGIN)
    while offset < end and len(lines) < count:
        lines += _read(log, assembler, offset, min(offset + _FIRST_BLOCK, end))
        offset += _FIRST_BLOCK
    return lines[:count]


def begun_lines(log: OpenLog, offset: int) -> LineAssembler:
    """Return an assembler primed with the lines unfinished at an offset."""
    return assembler_at(log, offset, (STDOUT, STDERR))


def exactly_begun_lines(log: OpenLog, offset: int) -> LineAssembler:
    """Do the same, but hold only what follows the last whole part of a very long line."""
    start, assembler = _before_long_lines(log, offset)
    _read(log, assembler, start, offset)
    return assembler


def _before_long_lines(log: OpenLog, offset: int) -> tuple[int, LineAssembler]:
    """Go back until the beginnings of the unfinished lines are known; return their assembler.

    A very long line is cut into parts from where reading began, so two readers that began at
    different places in it would return overlapping parts.
    """
    start, assembler, back = offset, begun_lines(log, offset), MAX_LINE_BYTES
    while assembler.has_lost_beginning and back <= _MAX_LINE_REACH:
        start = next_record(log, offset - back, offset)[0] if offset > back else 0
        assembler, back = begun_lines(log, start), 2 * back
    return start, assembler


def time_before(log: OpenLog, offset: int) -> str:
    """Return the time of the last record before an offset; "" if there is none."""
    start = max(offset - _FIRST_BLOCK, log.file_start(offset - 1))
    times = RECORD.findall(b"\n" + log.read(start, offset - start))
    return utc(times[-1]) if times else ""


def _read(log: OpenLog, assembler: LineAssembler, start: int, end: int) -> list[LogLine]:
    lines: list[LogLine] = []
    while start < end and (data := log.read(start, end - start)):
        lines += assembler.feed(data)
        start += len(data)
    return lines


class Tail:
    """A follower's position in a container's log; `ended` is set once it has exited."""

    def __init__(self, log: OpenLog, offset: int, begun: LineAssembler) -> None:
        self.log = log
        self.offset = offset
        self.ended = False
        self._assembler = begun

    def read(self) -> list[LogLine] | None:
        """Return the lines completed by the next block; None if there is no new data."""
        self.log.close_before(self.offset - 1)  # the last record stays, for `time_before`
        data = self.log.read(self.offset, _FOLLOWED_BLOCK)
        self.offset += len(data)
        return self._assembler.feed(data) if data else None

    def catch_up(self) -> int:
        """Open rotated files and skip to the end if far behind; return bytes skipped."""
        while self.log.open_next():
            continue
        lag = self.log.end - self.offset
        if lag <= MAX_LAG_BYTES:
            return 0
        self.offset += lag
        self._assembler = begun_lines(self.log, self.offset)
        return lag

    def close(self) -> list[LogLine]:
        """Close the log; return its last lines without a line break."""
        self.log.close()
        return self._assembler.unfinished_lines
