"""Turns the chunks of an archive into a file that seeks only forward. Blocking."""

import re
import tarfile
from collections.abc import Iterator
from functools import partial
from typing import IO, Final

ZSTD: Final = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""The start of a zstd stream: a frame, or a skippable frame as pzstd writes."""
CHUNK: Final = 1 << 18


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the content of a buffered file as it arrives."""
    return iter(partial(file.read1, CHUNK), b"")  # type: ignore[attr-defined]


class ChunkStream:
    """A stream whose small reads copy nothing but their result. No chunk may be empty.

    Attributes:
        total: the bytes that it has taken from its chunks.
    """

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = b""
        self._start = self._position = self.total = 0  # `_buffer` is from `_start` to `total`

    def peek(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end, and stay before them."""
        if self._position + size > self.total:
            self._fill(self._position + size)
        at = self._position - self._start
        return self._buffer[at : at + size]

    def read(self, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end."""
        data = self.peek(size)
        self._position += len(data)
        return data

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> int:
        """Skip to a position, or to the end if that comes first; return where that is."""
        if position < self._position:
            raise tarfile.StreamError("seeking backwards is not allowed")
        while position > self.total:
            self._position = self.total
            self._fill(self.total + 1)
            if self._position == self.total:
                position = self.total
        self._position = position
        return position

    def _fill(self, end: int) -> None:
        pieces = [self._buffer[self._position - self._start :]]
        while self.total < end and (chunk := next(self._chunks, b"")):
            pieces.append(chunk)
            self.total += len(chunk)
        self._start, self._buffer = self._position, b"".join(filter(None, pieces))
