"""Reads a file in segments, and finds the blocks that differ from a copy's. Blocking."""

import errno
import os
from collections.abc import Iterator
from hashlib import sha256

from agent.volumes.moving.messages import Segment

_PAGE, _BLOCK = 4 << 10, 64 << 10
SEGMENT_BYTES = 2 << 20
_DIGEST_BYTES = 16
_ZERO_PAGE = bytes(_PAGE)


def is_sparse(status: os.stat_result) -> bool:
    return status.st_size > _PAGE and status.st_blocks * 512 < status.st_size


def read_segments(descriptor: int, status: os.stat_result) -> Iterator[tuple[int, bytes]]:
    """Yield the segments that are not holes, each with its number, up to the file's size."""
    offset, has_holes = 0, is_sparse(status)
    while offset < status.st_size:
        if has_holes:
            try:
                offset = os.lseek(descriptor, offset, os.SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return
                raise
            offset -= offset % SEGMENT_BYTES
            if offset >= status.st_size:
                return
        length = min(SEGMENT_BYTES, status.st_size - offset)
        data = os.pread(descriptor, length, offset)
        while len(data) < length:
            # If the file has shrunk, it has a new stamp, so the next pass reads it again.
            missing = length - len(data)
            data += os.pread(descriptor, missing, offset + len(data)) or bytes(missing)
        yield offset // SEGMENT_BYTES, data
        offset += length


def digests_of(data: bytes) -> bytes:
    if len(data) <= _BLOCK:
        return sha256(data).digest()[:_DIGEST_BYTES]
    view = memoryview(data)
    starts = range(0, len(data), _BLOCK)
    return b"".join([sha256(view[at : at + _BLOCK]).digest()[:_DIGEST_BYTES] for at in starts])


def difference(number: int, data: bytes, known: bytes, *, has_holes: bool) -> Segment | None:
    """Return what makes a segment with the `known` digests equal to `data`, if it is not."""
    if (digests := digests_of(data)) == known:
        return None
    offset = number * SEGMENT_BYTES
    if not known and not has_holes:
        return Segment(number, digests, [], [(offset, data)])
    segment = Segment(number, digests, [], [])
    for start in range(0, len(data), _BLOCK):
        at = start // _BLOCK * _DIGEST_BYTES
        if digests[at : at + _DIGEST_BYTES] == known[at : at + _DIGEST_BYTES]:
            continue
        block = data[start : start + _BLOCK]
        if not has_holes or _ZERO_PAGE not in block:
            segment.pieces.append((offset + start, block))
            continue
        if known:
            segment.holes.append((offset + start, _BLOCK))
        pages = ((at, block[at : at + _PAGE]) for at in range(0, len(block), _PAGE))
        segment.pieces += [(offset + start + at, p) for at, p in pages if p != _ZERO_PAGE]
    return segment


def hole(number: int) -> Segment:
    return Segment(number, b"", [(number * SEGMENT_BYTES, SEGMENT_BYTES)], [])
