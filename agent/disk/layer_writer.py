"""Writes a layer's archive as gzip, and computes its digests in the same pass. Blocking.

The result is one ordinary gzip member. Its blocks are compressed independently, so threads can
share them, and data that does not shrink is only copied. The bytes depend on the archive alone,
not on the number of threads or the sizes of the writes. Content decides where a block ends, so
a changed file leaves distant blocks as they were, and backups store them once.

Imports no third-party library, because isolated programs use it.
"""

import hashlib
import os
import struct
import threading
import zlib
from collections import deque
from functools import cache
from itertools import groupby
from typing import Final, override

from shoal.common.sparse_files import SparseWriter

GZIP_MAGIC: Final = b"\x1f\x8b"
GZIP_HEADER: Final = GZIP_MAGIC + b"\x08\0\0\0\0\0\0\xff"  # without a name or a time
_LAST_BLOCK: Final = b"\x03\0"
_LEVEL: Final = 2
"""As fast as level 1. Level 6 saves another tenth, and takes 2.5 times as long."""
_BLOCK: Final = 1 << 20
_MIN_BLOCK: Final = _BLOCK // 4
_TAR_BLOCK: Final = 512
_PIECE: Final = 1 << 17
_ZEROS: Final = bytes(_PIECE)
_SAMPLE_BYTES, _SAMPLE_STEP = 256, 1 << 14
_MAX_STORED: Final = 0xFFFF
_WORTHWHILE: Final = 0.95
_MAX_THREADS: Final = 4


def deflate_block(data: bytes) -> bytes:
    """Return deflate blocks that can follow any others in a gzip member."""
    view, parts = memoryview(data), list[bytes | memoryview]()
    for level, run in groupby(range(0, len(data), _PIECE), lambda at: _level_for(data, at)):
        starts = list(run)
        content = view[starts[0] : starts[-1] + _PIECE]
        if level is None:
            parts += [_deflated_zeros()] * len(starts)
        elif level:
            parts.append(_deflate(content, level))
        else:  # zlib's own stored blocks differ between its versions
            for at in range(0, len(content), _MAX_STORED):
                part = content[at : at + _MAX_STORED]
                parts += (struct.pack("<BHH", 0, len(part), len(part) ^ 0xFFFF), part)
    return b"".join(parts)


def gzip_trailer(checksum: int, size: int) -> bytes:
    """Return the end of a gzip member whose content has this CRC-32 and size."""
    return _LAST_BLOCK + struct.pack("<II", checksum, size & 0xFFFFFFFF)


def _end_of_block(data: bytearray) -> int:
    """Choose a place that is likely to be chosen again after earlier members have grown."""
    places = range(_MIN_BLOCK, _BLOCK, _TAR_BLOCK)
    return min(places, key=lambda at: zlib.crc32(data[at : at + _TAR_BLOCK]))


def _level_for(data: bytes, start: int) -> int | None:
    """Choose a piece's level by a sample: zlib is slowest on data that it cannot shrink.

    None stands for a piece of zeros.
    """
    if data.startswith(_ZEROS, start):
        return None
    places = range(start, min(start + _PIECE, len(data)), _SAMPLE_STEP)
    if len(places) == 1:
        return _LEVEL
    sample = b"".join(data[at : at + _SAMPLE_BYTES] for at in places)
    compressor = zlib.compressobj(1, wbits=-12, memLevel=6)  # small tables are cleared faster
    size = len(compressor.compress(sample) + compressor.flush())
    return _LEVEL if size < _WORTHWHILE * len(sample) else 0


def _deflate(data: bytes | memoryview, level: int) -> bytes:
    compressor = zlib.compressobj(level, wbits=-zlib.MAX_WBITS)
    return compressor.compress(data) + compressor.flush(zlib.Z_SYNC_FLUSH)


@cache
def _deflated_zeros() -> bytes:
    return _deflate(_ZEROS, zlib.Z_BEST_COMPRESSION)


class _Compression(threading.Thread):
    """Compresses one block. It touches no file, so it can be abandoned."""

    def __init__(self, block: bytes) -> None:
        super().__init__(daemon=True)
        self._block = block
        self._result: bytes | None = None

    @override
    def run(self) -> None:
        self._result = deflate_block(self._block)

    def result(self) -> bytes:
        self.join()
        # If the thread has failed, raise its error here.
        return deflate_block(self._block) if self._result is None else self._result


class LayerWriter:
    """Writes an archive to an empty file, which the caller opens and closes.

    Attributes:
        size: bytes of the archive so far.
        diff_id, blob: after `finish`, the digests of the archive and of the file.
    """

    def __init__(self, file: int, *, is_compressed: bool) -> None:
        self._output = SparseWriter(file, _PIECE)
        self._is_compressed = is_compressed
        self._archive_hash, self._file_hash = hashlib.sha256(), hashlib.sha256()
        self._waiting = bytearray()
        self._running = deque[_Compression]()
        self._threads = min(_MAX_THREADS, len(os.sched_getaffinity(0)))
        self._checksum = self.size = 0
        self.diff_id = self.blob = ""
        if is_compressed:
            self._append(GZIP_HEADER)

    def write(self, data: bytes) -> None:
        self.size += len(data)
        self._waiting += data
        while len(self._waiting) >= _BLOCK:
            if not self._is_compressed:
                self._output.write(self._take_block(_BLOCK))
                continue
            block = self._take_block(_end_of_block(self._waiting))
            if len(self._running) >= self._threads:
                self._append(self._running.popleft().result())
            self._running.append(_Compression(block))
            self._running[-1].start()

    def finish(self) -> None:
        rest = self._take_block(len(self._waiting))
        self.diff_id = self.blob = f"sha256:{self._archive_hash.hexdigest()}"
        if not self._is_compressed:
            self._output.write(rest)
            self._output.finish()
            return
        end = deflate_block(rest) + gzip_trailer(self._checksum, self.size)
        while self._running:
            self._append(self._running.popleft().result())
        self._append(end)
        self._output.finish()
        self.blob = f"sha256:{self._file_hash.hexdigest()}"

    def _take_block(self, size: int) -> bytes:
        with memoryview(self._waiting) as waiting:
            block = bytes(waiting[:size])
        del self._waiting[:size]
        self._archive_hash.update(block)
        if self._is_compressed:
            self._checksum = zlib.crc32(block, self._checksum)
        return block

    def _append(self, data: bytes) -> None:
        self._file_hash.update(data)
        self._output.write(data)
