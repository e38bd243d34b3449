"""Reads a file in segments, and finds the blocks that differ from a copy's. Blocking."""

import os
from collections.abc import Iterator
from hashlib import sha256

from agent.volumes.moving.messages import Segment
from shoal.common.sparse_files import is_sparse, read_chunks, without_zeros

_BLOCK = 64 << 10
SEGMENT_BYTES = 2 << 20
_DIGEST_BYTES = 16


def read_segments(descriptor: int, status: os.stat_result) -> Iterator[tuple[int, bytes]]:
    """Yield the segments that are not holes, each with its number, up to the file's size."""
    size = status.st_size
    for at, data in read_chunks(descriptor, size, SEGMENT_BYTES, skips_holes=is_sparse(status)):
        # If the file has shrunk, it has a new stamp, so the next pass reads it again.
        yield at // SEGMENT_BYTES, data.ljust(min(SEGMENT_BYTES, size - at), b"\0")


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
        place, block = offset + start, data[start : start + _BLOCK]
        pieces = without_zeros(block, place) if has_holes else [(place, block)]
        if known and pieces != [(place, block)]:
            segment.holes.append((place, _BLOCK))
        segment.pieces += pieces
    return segment


def hole(number: int) -> Segment:
    return Segment(number, b"", [(number * SEGMENT_BYTES, SEGMENT_BYTES)], [])
