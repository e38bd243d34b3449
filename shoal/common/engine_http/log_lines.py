"""Splits the log stream of an agent into lines, and formats lines for the client. Pure."""

import struct
from collections.abc import Iterator
from functools import lru_cache

from shoal.common.engine_http.frames import STDIN, STDOUT, frame

MAX_LINE_BYTES = 1 << 20
"""How much of an unfinished terminal line is buffered; some progress bars never end."""
CONTINUATION = STDIN
"""Pseudo stream number for the rest of a line that was too long to buffer."""
_HEADER = struct.Struct(">BxxxL")


class LineSplitter:
    """Splits a stream of bytes into pairs of stream number and line with timestamp.

    For a container with a terminal the agent sends plain lines, all of standard output.
    Otherwise each frame holds a line or a part of one.
    """

    def __init__(self, *, terminal: bool) -> None:
        self._terminal = terminal
        self._buffer = b""
        self._next_stream = STDOUT  # of the terminal's next bytes: STDOUT or CONTINUATION

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Add data and yield the lines that are complete now."""
        self._buffer += data
        if self._terminal:
            *lines, self._buffer = self._buffer.split(b"\n")
            for line in lines:
                yield self._next_stream, line + b"\n"
                self._next_stream = STDOUT
            if len(self._buffer) > MAX_LINE_BYTES:
                yield self._next_stream, self._buffer
                self._buffer, self._next_stream = b"", CONTINUATION
            return
        buffer, at = self._buffer, 0
        while len(buffer) >= at + _HEADER.size:
            stream, length = _HEADER.unpack_from(buffer, at)
            begin, end = at + _HEADER.size, at + _HEADER.size + length
            if len(buffer) < end:
                break
            yield stream, buffer[begin:end]
            at = end
        self._buffer = buffer[at:]

    def complete_lines(self, data: bytes) -> bytes:
        """Buffer data, and return all complete lines or frames as one block."""
        self._buffer += data
        buffer, end = self._buffer, 0
        if self._terminal:
            end = buffer.rfind(b"\n") + 1
            if len(buffer) - end > MAX_LINE_BYTES:
                end = len(buffer)
        while not self._terminal and len(buffer) >= end + _HEADER.size:
            following = end + _HEADER.size + _HEADER.unpack_from(buffer, end)[1]
            if following > len(buffer):
                break
            end = following
        self._buffer = buffer[end:]
        return buffer[:end]

    def last_line(self) -> Iterator[tuple[int, bytes]]:
        """Yield the last line if the stream ended without a newline."""
        if self._terminal and self._buffer:
            yield self._next_stream, self._buffer
        self._buffer = b""


def split_timestamp(line: bytes) -> tuple[bytes, bytes]:
    """Split a line at its first space: timestamp and text."""
    timestamp, _, text = line.partition(b" ")
    return timestamp, text


@lru_cache(maxsize=256)  # the details are the same for all lines of a container
def merge_details(one: bytes, other: bytes) -> bytes:
    """Merge two lists of `name=value` into one, sorted.

    >>> merge_details(b"b=1,d=2", b"c=3")
    b'b=1,c=3,d=2'
    """
    return b",".join(sorted(filter(None, (*one.split(b","), *other.split(b",")))))


def format_line(
    stream: int, prefixes: tuple[bytes, ...], text: bytes, *, terminal: bool
) -> bytes:
    """Return a line in the format that the client gets: framed, or plain for a terminal."""
    line = b"".join(prefix + b" " for prefix in prefixes) + text
    return line if terminal else frame(stream, line)
