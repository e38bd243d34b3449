"""Assembles log lines from the records that conmon writes. Pure.

A record is `TIME STREAM F|P TEXT`. conmon writes one for each line it reads from the container
(`F`, full), and one for trailing text without a newline (`P`, partial). So a line may span
several records, interleaved with the other stream. Its time is that of its last record, as in
Docker, so times never decrease. A last line without a newline counts as a line too.
"""

import re
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from functools import lru_cache

import msgspec

STDOUT = "stdout"
STDERR = "stderr"
MAX_LINE_BYTES = 1 << 20
"""A longer line is returned in parts of this many bytes."""

TIME_BYTES = 35  # length of a record's timestamp
HEADER_BYTES = 45  # bytes before a record's text
_FULL = {b" stdout F ": STDOUT, b" stderr F ": STDERR}
_PARTIAL = {b" stdout P ": STDOUT, b" stderr P ": STDERR}
_TIMESTAMP = rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}[+-]\d\d:\d\d"
_HEADER = rb"(?P<time>" + _TIMESTAMP + rb") std(?:out|err) [FP] "
RECORD = re.compile(rb"\n" + _HEADER)
"""The start of a record after a newline."""
_HEADER_PATTERN = re.compile(_HEADER)


class LogLine(msgspec.Struct, frozen=True, gc=False):
    """One line, or a part of a very long one.

    Attributes:
        timestamp: the time of its last record, as conmon writes it.
        data: its bytes, with the newline if it has one.
        first_timestamp: the time of its first record, if that was earlier.
        offset: how many bytes of the line were in earlier parts; too few if the reader has
            not gone back to the line's beginning.
    """

    timestamp: bytes
    stream: str
    data: bytes
    first_timestamp: bytes = b""
    offset: int = 0

    @property
    def time(self) -> str:
        """The time in UTC, RFC 3339 with nanoseconds."""
        return utc(self.timestamp)

    @property
    def instant(self) -> datetime:
        """The line's time as a datetime, to the microsecond."""
        return instant(self.time)


class _PartialLine(msgspec.Struct):
    """A line whose newline has not arrived yet."""

    first_time: bytes
    last_time: bytes = b""
    parts: list[bytes] = []
    size: int = 0
    offset: int = 0

    def add(self, time: bytes, text: bytes) -> None:
        self.last_time = time
        self.parts.append(text)
        self.size += len(text)


class LineAssembler:
    """Assembles lines from a log's bytes, which must start at a record and come in order."""

    def __init__(self, streams: Collection[str] = (STDOUT, STDERR)) -> None:
        """`streams`: the streams to return lines of."""
        self._streams = streams
        self._partial_lines: dict[str, _PartialLine] = {}
        self._rest = b""  # an incomplete record
        self.truncated: set[str] = set()  # streams whose next line has lost its beginning
        self.has_lost_beginning = False  # so a line's parts are not cut at the usual places

    def feed(self, data: bytes) -> list[LogLine]:
        """Add bytes; return the lines that they complete."""
        *records, self._rest = (self._rest + data).split(b"\n")
        lines: list[LogLine] = []
        for record in records:
            stream = _FULL.get(record[TIME_BYTES:HEADER_BYTES])
            if stream is None or stream in self._partial_lines or stream in self.truncated:
                lines += self._add_record(record)
            elif stream in self._streams:
                lines.append(
                    LogLine(record[:TIME_BYTES], stream, record[HEADER_BYTES:] + b"\n")
                )
        return lines

    @property
    def unfinished_lines(self) -> list[LogLine]:
        """The lines that still lack a newline, oldest first."""
        lines = [_line(stream, partial, b"") for stream, partial in self._partial_lines.items()]
        return sorted(lines, key=lambda line: line.time)

    @property
    def unfinished_streams(self) -> set[str]:
        """The streams whose current line still lacks a newline."""
        return set(self._partial_lines)

    def skip_lines(self, streams: Iterable[str]) -> None:
        """Do not return the unfinished lines of these streams."""
        for stream in streams:
            self._partial_lines.pop(stream, None)
            self.truncated.add(stream)

    def note_lost_beginnings(self, streams: Collection[str]) -> None:
        """Mark the long unfinished lines of these streams as parts: reading began in them."""
        self.has_lost_beginning = bool(streams)
        for stream, partial in self._partial_lines.items():
            if stream in streams and partial.size > MAX_LINE_BYTES // 2:
                partial.offset = partial.offset or 1

    def _add_record(self, record: bytes) -> list[LogLine]:
        """Process a record that may be only a part of a line."""
        kind = record[TIME_BYTES:HEADER_BYTES]
        if kind not in _FULL and kind not in _PARTIAL:
            return self._recover(record)
        is_full = kind in _FULL
        stream = _FULL[kind] if is_full else _PARTIAL[kind]
        if stream in self.truncated:
            if is_full:
                self.truncated.remove(stream)
            return []
        if stream not in self._streams:
            return []
        time = record[:TIME_BYTES]
        partial = self._partial_lines.setdefault(stream, _PartialLine(first_time=time))
        partial.add(time, record[HEADER_BYTES:])
        if is_full:
            del self._partial_lines[stream]
            return [_line(stream, partial, b"\n")]
        return self._take_part(stream, partial) if partial.size >= MAX_LINE_BYTES else []

    def _take_part(self, stream: str, partial: _PartialLine) -> list[LogLine]:
        """Return the first part of a line that is too long to buffer."""
        data = b"".join(partial.parts)
        line = LogLine(
            partial.last_time,
            stream,
            data[:MAX_LINE_BYTES],
            _first_timestamp(partial),
            offset=partial.offset,
        )
        partial.parts, partial.size = [data[MAX_LINE_BYTES:]], len(data) - MAX_LINE_BYTES
        partial.offset += MAX_LINE_BYTES
        return [line]

    def _recover(self, record: bytes) -> list[LogLine]:
        """Skip a record truncated by a power cut, and process the next one, if any."""
        found = _HEADER_PATTERN.search(record, 1)
        return self._add_record(record[found.start() :]) if found is not None else []


def _line(stream: str, partial: _PartialLine, end: bytes) -> LogLine:
    data = b"".join(partial.parts) + end
    return LogLine(
        partial.last_time, stream, data, _first_timestamp(partial), offset=partial.offset
    )


def _first_timestamp(partial: _PartialLine) -> bytes:
    return partial.first_time if partial.first_time != partial.last_time else b""


def instant(time: str) -> datetime:
    """Parse a line's time, to the microsecond.

    >>> instant("2026-01-01T00:00:00.123456789Z").microsecond
    123456
    """
    return datetime.fromisoformat(f"{time[:26]}+00:00")


def utc(timestamp: bytes) -> str:
    """Convert conmon's time with a local offset to UTC with `Z`; keep all nine digits.

    >>> utc(b"2026-01-01T01:00:00.123456789+01:00")
    '2026-01-01T00:00:00.123456789Z'
    """
    if timestamp.endswith(b"+00:00"):
        return f"{timestamp[:-6].decode()}Z"
    second, fraction, offset = timestamp[:19], timestamp[19:29], timestamp[29:]
    return f"{_second(second + offset)}{fraction.decode()}Z"


@lru_cache(maxsize=64)
def _second(text: bytes) -> str:
    return f"{datetime.fromisoformat(text.decode()).astimezone(UTC):%Y-%m-%dT%H:%M:%S}"
