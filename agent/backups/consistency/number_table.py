"""A lookup table for millions of files, at eight bytes for each number."""

from array import array
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import batched

_BUCKETS = 16381
_MASK = (1 << 64) - 1


class NumberTable:
    """Rows of `width` signed 64-bit numbers. A key, such as an inode, can have several rows."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._keys = defaultdict[int, array[int]](lambda: array("Q"))
        self._rows = defaultdict[int, array[int]](lambda: array("q"))

    def add(self, key: int, *row: int) -> None:
        self._keys[key % _BUCKETS].append(key & _MASK)
        self._rows[key % _BUCKETS].extend(row)

    def rows_of(self, key: int) -> list[Sequence[int]]:
        bucket, wanted, width = key % _BUCKETS, key & _MASK, self._width
        return [
            self._rows[bucket][index * width : (index + 1) * width]
            for index, found in enumerate(self._keys.get(bucket, ()))
            if found == wanted
        ]

    def __iter__(self) -> Iterator[Sequence[int]]:
        for rows in self._rows.values():
            yield from batched(rows, self._width, strict=True)
