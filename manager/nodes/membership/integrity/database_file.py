"""Checks the structure of etcd's database, a bbolt file. Blocking.

The file is a tree of pages. Only its two header pages have checksums, so this finds what keeps
etcd from reading the file, but not a changed value.
"""

import os
import struct
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

from shoal.common.host.programs.raft_log_file import message_fields

_PAGE = struct.Struct("=QHHI")  # number, type, elements, further pages
_META = struct.Struct("=IIIIQQQQQQ")
_BRANCH_ELEMENT = struct.Struct("=IIQ")  # offset of the key, its length, child page
_LEAF_ELEMENT = struct.Struct("=IIII")  # flags, offset of the key, its length, value's length
_BUCKET = struct.Struct("=QQ")  # root page, or 0 if that page follows; sequence
_MAGIC = 0xED0CDAED
_BRANCH, _LEAF, _FREE_LIST = 0x01, 0x02, 0x10
_IS_BUCKET = 0x01
_NO_FREE_LIST = _MASK = (1 << 64) - 1
_PAGE_SIZES = (4096, 16384, 65536)
_REVISION_BYTES = 17


class _Meta(NamedTuple):
    magic: int
    version: int
    page_size: int
    flags: int
    root: int
    sequence: int
    free_list: int
    pages: int
    transaction: int
    checksum: int


def applied_index(file: BinaryIO) -> int:
    """Read the whole database, and return the index of the last Raft entry in it.

    Raises:
        ValueError: it is damaged.
    """
    if not os.fstat(file.fileno()).st_size:
        return 0  # etcd takes it for a new one
    index = 0
    try:
        tree = _Tree(file)
        for bucket, key, value in tree.items():
            if bucket == b"key":
                _check_revision(key, value)
            elif (bucket, key) == (b"meta", b"consistent_index"):
                index = int.from_bytes(value, "big")
    except (struct.error, RecursionError) as error:
        raise ValueError("a page has an invalid layout") from error
    return index


def _check_revision(key: bytes, value: bytes) -> None:
    """Check one version of a key: its fields 1 and 5 are bytes, and the others numbers."""
    try:
        numbers, strings = message_fields(value)
    except ValueError as error:
        raise ValueError(f"a stored key cannot be decoded: {error}") from error
    is_mistyped = numbers.keys() & {1, 5} or strings.keys() & {2, 3, 4, 6}
    if len(key) < _REVISION_BYTES or 1 not in strings or is_mistyped:
        raise ValueError("a stored key cannot be decoded")


class _Tree:
    """The pages that the newest valid header page refers to."""

    def __init__(self, file: BinaryIO) -> None:
        self._descriptor = file.fileno()
        self._seen: set[int] = set()
        metas = filter(None, map(self._read_meta, (0, *_PAGE_SIZES)))
        if (meta := max(metas, key=lambda found: found.transaction, default=None)) is None:
            raise ValueError("it has no valid header page")
        self._meta = meta

    def items(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield each bucket's name with each of its keys and values."""
        if self._meta.free_list != _NO_FREE_LIST:
            self._read_page(self._meta.free_list, _FREE_LIST)
        return self._walk(b"", self._read_page(self._meta.root, _BRANCH, _LEAF), b"", None)

    def _read_meta(self, offset: int) -> _Meta | None:
        data = os.pread(self._descriptor, _META.size, offset + _PAGE.size)
        if len(data) < _META.size:
            return None
        meta = _Meta(*_META.unpack(data))
        return meta if (meta.magic, meta.checksum) == (_MAGIC, _fnv1a(data[:-8])) else None

    def _read_page(self, number: int, *kinds: int) -> bytes:
        size = self._meta.page_size
        if number in self._seen or not 1 < number < self._meta.pages:
            raise ValueError(f"it has an invalid reference to page {number}")
        self._seen.add(number)
        page = os.pread(self._descriptor, size, number * size)
        if len(page) < size:
            raise ValueError(f"it ends before page {number}")
        own_number, kind, _, further = _PAGE.unpack_from(page)
        if own_number != number or kind not in kinds or number + further >= self._meta.pages:
            raise ValueError(f"page {number} has an invalid header")
        return page + os.pread(self._descriptor, further * size, (number + 1) * size)

    def _walk(
        self, bucket: bytes, page: bytes, lowest: bytes, end: bytes | None
    ) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield the items below a page, whose keys must be from `lowest` to before `end`."""
        number, kind, _, _ = _PAGE.unpack_from(page)
        elements = list(_elements(page))
        keys = [key for key, _, _ in elements]
        is_outside = keys and (keys[0] < lowest or (end is not None and keys[-1] >= end))
        if is_outside or keys != sorted(set(keys)):
            raise ValueError(f"the keys of page {number} are out of order")
        for (key, value, extra), after in zip(elements, [*keys[1:], end], strict=False):
            if kind == _BRANCH:
                yield from self._walk(
                    bucket, self._read_page(extra, _BRANCH, _LEAF), key, after
                )
            elif extra & _IS_BUCKET:
                root, _ = _BUCKET.unpack_from(value)
                first = self._read_page(root, _BRANCH, _LEAF) if root else value[_BUCKET.size :]
                yield from self._walk(key, first, b"", None)
            else:
                yield bucket, key, value


def _elements(page: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield a leaf's keys with values and flags, or a branch's with b"" and child pages."""
    number, kind, count, _ = _PAGE.unpack_from(page)
    for at in range(_PAGE.size, _PAGE.size + count * _LEAF_ELEMENT.size, _LEAF_ELEMENT.size):
        if kind == _BRANCH:
            (offset, key_size, extra), value_size = _BRANCH_ELEMENT.unpack_from(page, at), 0
        else:
            extra, offset, key_size, value_size = _LEAF_ELEMENT.unpack_from(page, at)
        middle = at + offset + key_size
        if not key_size or middle + value_size > len(page):
            raise ValueError(f"page {number} has an invalid element")
        yield page[at + offset : middle], page[middle : middle + value_size], extra


def _fnv1a(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = ((value ^ byte) * 0x100000001B3) & _MASK
    return value
