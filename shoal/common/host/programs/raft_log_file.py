"""Reads how far etcd's write-ahead log is committed.

An etcd that starts without a quorum answers no request, so its files are the only source. A log
file is a sequence of frames: 8 bytes of length and padding, then a protobuf record. Each file
repeats the Raft state at its start, so only the last one matters.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from shoal.common.linux.listings import matching

_LENGTH_BYTES = 8
_MAX_RECORD_BYTES = 64 << 20
_STATE_RECORD = b"\x08\x03"  # field 1, the type, is 3
_DATA_FIELD = _COMMIT_FIELD = 3
_VARINT, _BYTES = 0, 2
_MAX_VARINT_BYTES = 10


def read_commit(state: str) -> tuple[int, datetime | None]:
    """Return the commit index and the time of the last write; 0 and None without a log.

    A forced new cluster keeps exactly the entries up to that index. Blocks; raises OSError.
    """
    logs = sorted(matching(Path(state, "etcd/data/member/wal"), "*.wal"))
    if not logs:
        return 0, None
    commit = 0
    with logs[-1].open("rb") as file:
        for record in log_records(file):
            if record.startswith(_STATE_RECORD):
                try:
                    raft_state = message_fields(record)[1][_DATA_FIELD]
                    commit = max(commit, message_fields(raft_state)[0][_COMMIT_FIELD])
                except ValueError, KeyError:  # torn by a power cut; etcd also stops here
                    break
    return commit, datetime.fromtimestamp(logs[-1].stat().st_mtime, UTC)


def log_records(file: BinaryIO) -> Iterator[bytes]:
    """Yield the records of a log file, up to the first frame that is empty or invalid."""
    while len(frame := file.read(_LENGTH_BYTES)) == _LENGTH_BYTES:
        length = int.from_bytes(frame[:-1], "little")
        padding = frame[-1] & 0x07 if frame[-1] & 0x80 else 0
        if not 0 < length <= _MAX_RECORD_BYTES:  # the rest of the file is preallocated
            return
        if len(record := file.read(length + padding)) < length:
            return
        yield record[:length]


def message_fields(message: bytes) -> tuple[dict[int, int], dict[int, bytes]]:
    """Return the numbers and the byte strings of one of etcd's protobuf messages, by field.

    Raises ValueError if the message is malformed.
    """
    numbers, strings, at = {}, {}, 0
    while at < len(message):
        key, at = _varint(message, at)
        value, at = _varint(message, at)
        if not key >> 3:
            raise ValueError("a field has no number")
        if key & 7 == _VARINT:
            numbers[key >> 3] = value
        elif key & 7 == _BYTES and at + value <= len(message):
            strings[key >> 3], at = message[at : at + value], at + value
        else:
            raise ValueError("a field has an invalid type or length")
    return numbers, strings


def _varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for count, byte in enumerate(data[at : at + _MAX_VARINT_BYTES]):
        value |= (byte & 0x7F) << 7 * count
        if not byte & 0x80:
            return value, at + count + 1
    raise ValueError("a number has no end")
