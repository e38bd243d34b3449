"""Reads, compares and writes files without filling their holes. Blocking.

A file may shrink or grow while it is read. Room that is only preallocated may count as a hole.
Imports only the standard library, because isolated programs use it.
"""

import errno
import os
from collections.abc import Callable, Iterator, Sequence

PAGE = 4096
_CHUNK = 1 << 20
_ZEROS = bytes(_CHUNK)


def is_sparse(status: os.stat_result) -> bool:
    """A file system may keep a small file in its inode, without a block."""
    return status.st_size > PAGE and status.st_blocks * 512 < status.st_size


def is_zeros(data: bytes) -> bool:
    return _ZEROS.startswith(data) if len(data) <= len(_ZEROS) else data == bytes(len(data))


def data_ranges(file: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each part of a file's range that is no hole."""
    while (start := _seek(file, start, os.SEEK_DATA, end)) < end:
        hole = _seek(file, start, os.SEEK_HOLE, end)
        yield start, hole
        start = hole


def data_offsets(files: Sequence[int], size: int, chunk: int) -> Iterator[int]:
    """Yield the start of each aligned chunk in which one of the files has data."""
    offset = 0
    while (offset := min([_seek(file, offset, os.SEEK_DATA, size) for file in files])) < size:
        offset -= offset % chunk
        yield offset
        offset += chunk


def read_chunks(
    file: int, size: int, chunk: int, *, skips_holes: bool
) -> Iterator[tuple[int, bytes]]:
    """Yield aligned chunks with their offsets. One is short only if the file has shrunk."""
    for at in data_offsets((file,), size, chunk) if skips_holes else range(0, size, chunk):
        length = min(chunk, size - at)  # a large buffer costs an mmap
        data = os.pread(file, length, at)
        while len(data) < length and (
            more := os.pread(file, length - len(data), at + len(data))
        ):
            data += more
        yield at, data


def _seek(file: int, offset: int, kind: int, end: int) -> int:
    """Return the offset of the next data or hole, or `end` if there is none before it."""
    try:
        return min(os.lseek(file, offset, kind), end) if offset < end else end
    except OSError as error:
        if error.errno == errno.ENXIO:  # the rest is a hole, or the file has shrunk
            return end if kind == os.SEEK_DATA else offset
        if error.errno in (errno.EINVAL, errno.EOPNOTSUPP):  # the file system knows no holes
            return offset if kind == os.SEEK_DATA else end
        raise


def same_content(one: int, other: int, gives_up: Callable[[], object]) -> bool:
    """Compare two files. Before each chunk, `gives_up` may raise, or make the result False."""
    size = os.fstat(one).st_size
    if os.fstat(other).st_size != size:
        return False
    for offset in data_offsets((one, other), size, _CHUNK):
        length = min(_CHUNK, size - offset)
        if gives_up() or os.pread(one, length, offset) != os.pread(other, length, offset):
            return False
    return os.fstat(one).st_size == os.fstat(other).st_size


def without_zeros(data: bytes, offset: int, block: int = PAGE) -> list[tuple[int, bytes]]:
    """Split the data at `offset` of a file around the blocks in which it has only zeros.

    Return each remaining piece with its offset.
    """
    if data and data[0] and 0 not in data[-offset % block :: block]:  # the usual case, quickly
        return [(offset, data)]
    pieces, begin = [], 0
    for at in () if is_zeros(data) else range(-(offset % block), len(data), block):
        start = max(at, 0)
        if not data[start] and is_zeros(data[start : at + block]):
            if begin < start:
                pieces.append((offset + begin, data[begin:start]))
            begin = at + block
        elif at + block >= len(data):
            pieces.append((offset + begin, data[begin:]))
    return pieces


def write_all(file: int, data: bytes, offset: int) -> int:
    """Write at an offset, and return the offset after the data."""
    while (written := os.pwrite(file, data, offset)) < len(data):
        data, offset = data[written:], offset + written
    return offset + written


class SparseWriter:
    """Fills an empty file, and leaves a hole for each `block` of zeros.

    Attributes:
        offset: where the next data goes. Advancing it leaves a hole too.
    """

    def __init__(self, file: int, block: int) -> None:
        self._file = file
        self._block = block
        self._length = self.offset = 0

    def write(self, data: bytes) -> None:
        for offset, piece in without_zeros(data, self.offset, self._block):
            self._length = write_all(self._file, piece, offset)
        self.offset += len(data)

    def finish(self) -> None:
        """Give the file its length, which it lacks if it ends in a hole."""
        if self._length < self.offset:
            os.ftruncate(self._file, self.offset)
