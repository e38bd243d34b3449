"""A day of usage in one file of 10 MB, with a slot for each minute of the day. Blocking.

A slot has a checksum, its minute, and a row per service: a hash of its name and its `Usage`. A
slot torn by a power failure, or left from an earlier day, reads as a gap.
"""

import hashlib
import os
import shutil
import struct
import zlib
from collections.abc import Mapping
from io import FileIO
from pathlib import Path

import msgspec

from agent.metrics.readings import HOST
from shoal.model.api.charts import KEPT_MINUTES, ChartQuery, Minutes, Usage

FILE_BYTES = 10**7
_SLOT_BYTES = FILE_BYTES // KEPT_MINUTES
_KEY_BYTES = 6
_HEADER = struct.Struct("<IIH")  # checksum, minute, number of rows
_ROW = struct.Struct(f"<{_KEY_BYTES}s7f")
MAX_SERVICES = 200


class ChartFile:
    """The chart file at a path; it is recreated if deleted."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def reserve(self) -> None:
        """Preallocate the file, so that recording continues on a full disk."""
        with self._open() as file:
            if shutil.disk_usage(self._path).free > 2 * FILE_BYTES:  # never fill the disk
                os.posix_fallocate(file.fileno(), 0, FILE_BYTES)

    def write(self, minute: int, used: Mapping[str, Usage]) -> None:
        """Store a minute (since 1970), keeping only the busiest services if too many."""

        def rank(name: str) -> tuple[float, ...]:
            return name == HOST, used[name].restarts, used[name].requests, used[name].cpu

        names = sorted(used, key=rank, reverse=True)[: 1 + MAX_SERVICES]
        rows = b"".join(
            _ROW.pack(_key(name), *msgspec.structs.astuple(used[name])) for name in names
        )
        header = _HEADER.pack(zlib.crc32(rows), minute, len(names))
        with self._open() as file:
            os.pwrite(file.fileno(), header + rows, _offset(minute))

    def read(self, query: ChartQuery) -> Minutes:
        keys = set(map(_key, query.services or (HOST,)))
        with self._open() as file:
            return [
                _usage(os.pread(file.fileno(), _SLOT_BYTES, _offset(minute)), minute, keys)
                for minute in range(query.first, query.first + query.minutes)
            ]

    def _open(self) -> FileIO:
        return FileIO(os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), "r+")


def _usage(slot: bytes, minute: int, keys: set[bytes]) -> Usage | None:
    if len(slot) < _HEADER.size:
        return None
    checksum, written, count = _HEADER.unpack_from(slot)
    rows = slot[_HEADER.size :][: count * _ROW.size]
    if written != minute or zlib.crc32(rows) != checksum:
        return None
    return sum((Usage(*row[1:]) for row in _ROW.iter_unpack(rows) if row[0] in keys), Usage())


def _offset(minute: int) -> int:
    return minute % KEPT_MINUTES * _SLOT_BYTES


def _key(name: str) -> bytes:
    return hashlib.sha256(name.encode()).digest()[:_KEY_BYTES]
