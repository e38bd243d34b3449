"""A file with a slot for each of the last 1,440 minutes or hours. Blocking.

A slot has a checksum, its index, and rows of one size. A slot torn by a power failure, or left
from an earlier round, reads as a gap.
"""

import hashlib
import os
import struct
import zlib
from collections.abc import Iterable, Sequence
from io import FileIO
from pathlib import Path

from shoal.model.api.charts import KEPT_MINUTES

KEY_BYTES = 6
HEADER = struct.Struct("<IIH")  # checksum, index, number of rows


class SlotFile:
    """The file at a path; it is recreated if deleted."""

    def __init__(self, path: Path, slot_bytes: int, row_bytes: int) -> None:
        self._path = path
        self._slot_bytes = slot_bytes
        self._row_bytes = row_bytes

    def write(self, index: int, rows: Sequence[bytes]) -> None:
        data = b"".join(rows)
        header = HEADER.pack(zlib.crc32(data), index, len(rows))
        with self.open() as file:
            os.pwrite(file.fileno(), header + data, self._offset(index))

    def read(self, indexes: Iterable[int]) -> Iterable[bytes | None]:
        """Yield the joined rows of each slot, or None for a gap."""
        with self.open() as file:
            for index in indexes:
                slot = os.pread(file.fileno(), self._slot_bytes, self._offset(index))
                yield self._rows(slot, index)

    def indexes(self) -> set[int]:
        """Return the indexes that the slots claim to have, of whichever round."""
        with self.open() as file:
            heads = [
                os.pread(file.fileno(), HEADER.size, self._offset(number))
                for number in range(KEPT_MINUTES)
            ]
        return {HEADER.unpack(head)[1] for head in heads if len(head) == HEADER.size}

    def open(self) -> FileIO:
        file = FileIO(os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), "r+")
        # Readahead would cache the file in large pages, and each slot's write would dirty one.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        return file

    def _rows(self, slot: bytes, index: int) -> bytes | None:
        if len(slot) < HEADER.size:
            return None
        checksum, written, count = HEADER.unpack_from(slot)
        rows = slot[HEADER.size :][: count * self._row_bytes]
        return rows if count and written == index and zlib.crc32(rows) == checksum else None

    def _offset(self, index: int) -> int:
        return index % KEPT_MINUTES * self._slot_bytes


def key_of(name: str) -> bytes:
    """Return the key that identifies a service in a row."""
    return hashlib.sha256(name.encode()).digest()[:KEY_BYTES]
