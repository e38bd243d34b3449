"""A day of usage in one file of 10 MB, with a slot for each minute of the day. Blocking.

A slot has a checksum, its minute, and a row per service: a hash of its name and its `Usage`. A
slot torn by a power failure, or left from an earlier day, reads as a gap. A second file
has hours in the place of minutes, and so holds 60 days.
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
import structlog

from agent.metrics.readings import HOST
from shoal.common.linux.checked_reads import DamagedFile, check_start, delete_damaged
from shoal.model.api.charts import DISK, KEPT_MINUTES, ChartQuery, Minutes, Usage

_log = structlog.get_logger(__name__)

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
        try:
            check_start(self._path)
        except DamagedFile as damage:
            _log.warning(
                "damaged charts are deleted", path=str(self._path), reason=damage.cause
            )
            delete_damaged(self._path)
        with self._open() as file:
            if shutil.disk_usage(self._path).free > 2 * FILE_BYTES:  # never fill the disk
                os.posix_fallocate(file.fileno(), 0, FILE_BYTES)

    def write(self, minute: int, used: Mapping[str, Usage]) -> None:
        """Store a minute (since 1970), keeping only the busiest services if too many."""
        self.write_rows(minute, {_key(name): usage for name, usage in used.items()})

    def write_rows(self, minute: int, used: Mapping[bytes, Usage]) -> None:
        """Like `write`, with the hashes of the names, as `rows` returns them."""
        of_host = {_key(HOST), _key(DISK)} & used.keys()

        def rank(key: bytes) -> tuple[float, ...]:
            return key in of_host, used[key].restarts, used[key].requests, used[key].cpu

        keys = sorted(used, key=rank, reverse=True)[: len(of_host) + MAX_SERVICES]
        rows = b"".join(_ROW.pack(key, *msgspec.structs.astuple(used[key])) for key in keys)
        header = _HEADER.pack(zlib.crc32(rows), minute, len(keys))
        with self._open() as file:
            os.pwrite(file.fileno(), header + rows, _offset(minute))

    def read(self, query: ChartQuery) -> Minutes:
        keys = set(map(_key, query.services or (HOST,)))
        with self._open() as file:
            return [
                _usage(os.pread(file.fileno(), _SLOT_BYTES, _offset(minute)), minute, keys)
                for minute in range(query.first, query.first + query.minutes)
            ]

    def rows(self, minute: int) -> dict[bytes, Usage] | None:
        """Return a minute's usage by the hashes of the names, or None for a gap."""
        with self._open() as file:
            rows = _rows(os.pread(file.fileno(), _SLOT_BYTES, _offset(minute)), minute)
        if rows is None:
            return None
        return {row[0]: Usage(*row[1:]) for row in _ROW.iter_unpack(rows)}

    def indexes(self) -> set[int]:
        """Return the minutes that the slots claim to have, of whichever day."""
        with self._open() as file:
            heads = [
                os.pread(file.fileno(), _HEADER.size, _offset(n)) for n in range(KEPT_MINUTES)
            ]
        return {_HEADER.unpack(head)[1] for head in heads if len(head) == _HEADER.size}

    def _open(self) -> FileIO:
        file = FileIO(os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), "r+")
        # Readahead would cache the file in large pages, and each slot's write would dirty one.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        return file


def _rows(slot: bytes, minute: int) -> bytes | None:
    if len(slot) < _HEADER.size:
        return None
    checksum, written, count = _HEADER.unpack_from(slot)
    rows = slot[_HEADER.size :][: count * _ROW.size]
    return rows if count and written == minute and zlib.crc32(rows) == checksum else None


def _usage(slot: bytes, minute: int, keys: set[bytes]) -> Usage | None:
    if (rows := _rows(slot, minute)) is None:
        return None
    return sum((Usage(*row[1:]) for row in _ROW.iter_unpack(rows) if row[0] in keys), Usage())


def _offset(minute: int) -> int:
    return minute % KEPT_MINUTES * _SLOT_BYTES


def _key(name: str) -> bytes:
    return hashlib.sha256(name.encode()).digest()[:_KEY_BYTES]
