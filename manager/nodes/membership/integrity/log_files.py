"""Checks etcd's write-ahead log and Raft snapshots against their checksums. Blocking."""

from functools import cache
from typing import BinaryIO

from shoal.common.host.programs.raft_log_file import log_records, message_fields

_METADATA, _ENTRY, _STATE, _CHECKSUM, _SNAPSHOT = range(1, 6)
_SECTOR = 512
_CASTAGNOLI = 0x82F63B78


class LogScan:
    """What the log's files contain; `read` them in order.

    Attributes:
        last: the index of the last entry.
        commit: the index of the last entry that is known to be committed.
        resumed: the index of the last entry that does not follow its predecessor. A snapshot
            must cover everything before it.
        snapshots: the indexes of the snapshots that the log mentions.
    """

    def __init__(self) -> None:
        self.last = self.commit = self.resumed = 0
        self.snapshots: set[int] = set()
        self._checksum = 0

    def read(self, file: BinaryIO, *, is_last: bool) -> None:
        """Read the next file; ValueError if it is damaged."""
        kinds = set()
        for record in log_records(file):
            try:
                kinds.add(self._add(record))
            except ValueError as error:
                if is_last and _is_torn(record, file.tell()):
                    break
                raise ValueError(f"the record before byte {file.tell()} {error}") from error
        else:
            if any(file.read(_SECTOR)):
                raise ValueError(f"a record before byte {file.tell()} has an invalid length")
        if _METADATA not in kinds:
            raise ValueError("its first records are missing")

    def _add(self, record: bytes) -> int:
        try:
            numbers, strings = message_fields(record)
        except ValueError as error:
            raise ValueError("cannot be decoded") from error
        kind, stored, data = numbers.get(1, 0), numbers.get(2, 0), strings.get(3, b"")
        # Each checksum continues the previous one, also across files.
        is_first = kind == _CHECKSUM and not self._checksum
        if not is_first and crc32c(data, self._checksum) != stored:
            raise ValueError("has a wrong checksum")
        self._checksum = stored
        if kind == _ENTRY:
            index = message_fields(data)[0].get(3, 0)
            self.resumed = index if index > self.last + 1 else self.resumed
            self.last = index
        elif kind == _STATE:
            self.commit = message_fields(data)[0].get(3, 0)
        elif kind == _SNAPSHOT:
            self.snapshots.add(message_fields(data)[0].get(1, 0))
        elif kind not in (_METADATA, _CHECKSUM):
            raise ValueError("has an unknown type")
        return kind


def _is_torn(record: bytes, padded_end: int) -> bool:
    """Whether a power cut has left a sector of the record unwritten. etcd repairs that."""
    start = padded_end - len(record) - -len(record) % 8
    edges = range(-start % _SECTOR or _SECTOR, len(record), _SECTOR)
    pieces = zip((0, *edges), (*edges, len(record)), strict=True)
    return any(not any(record[begin:end]) for begin, end in pieces)


def is_valid_snapshot(content: bytes) -> bool:
    try:
        numbers, strings = message_fields(content)
    except ValueError:
        return False
    return 2 in strings and crc32c(strings[2]) == numbers.get(1, 0)


def crc32c(data: bytes, previous: int = 0) -> int:
    table, value = _crc_table(), previous ^ 0xFFFFFFFF
    for byte in data:
        value = table[(value ^ byte) & 0xFF] ^ (value >> 8)
    return value ^ 0xFFFFFFFF


@cache
def _crc_table() -> tuple[int, ...]:
    values = list(range(256))
    for _ in range(8):
        values = [(value >> 1) ^ (_CASTAGNOLI if value & 1 else 0) for value in values]
    return tuple(values)
