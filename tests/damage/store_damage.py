"""Damages a manager's etcd data, as a failing disk would.

Each function takes the host's state directory. Stop or kill etcd around it: a running etcd may
not notice before its next start. `UNREADABLE` has the kinds that keep etcd from starting.
"""

import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

_PAGE = 4096


def database(state: Path) -> Path:
    return state / "etcd/data/member/snap/db"


def last_log(state: Path) -> Path:
    return max((state / "etcd/data/member/wal").glob("*.wal"))


def flip_bit(state: Path, value: bytes) -> int:
    """Flip the lowest bit of the last byte of each `value`; return how many were found.

    etcd starts, and serves the wrong value. It writes its database every 0.1 s, so a new value
    may not be there yet.
    """
    with database(state).open("r+b") as file:
        ends = [found.end() for found in re.finditer(re.escape(value), file.read())]
        for end in ends:
            file.seek(end - 1)
            file.write(bytes([value[-1] ^ 1]))
    return len(ends)


def garble_database(state: Path) -> None:
    file = database(state)
    _overwrite(file, 0, random.Random(0).randbytes(file.stat().st_size))


def zero_pages(state: Path) -> None:
    """Zero the database, except for its two header pages."""
    file = database(state)
    _overwrite(file, 2 * _PAGE, bytes(file.stat().st_size - 2 * _PAGE))


def cut_database(state: Path) -> None:
    _cut(database(state), 3 * _PAGE)


def cut_log(state: Path) -> None:
    """Drop the second half of the entries in the write-ahead log."""
    _cut(last_log(state), _written(last_log(state)) // 2)


def garble_log(state: Path) -> None:
    """Overwrite 64 bytes in the middle of the write-ahead log."""
    _overwrite(last_log(state), _written(last_log(state)) // 2, random.Random(0).randbytes(64))


def remove_log(state: Path) -> None:
    shutil.rmtree(last_log(state).parent)


def remove_data(state: Path) -> None:
    shutil.rmtree(state / "etcd/data")


UNREADABLE: tuple[Callable[[Path], None], ...] = (
    garble_database,
    zero_pages,
    cut_database,
    cut_log,
    garble_log,
    remove_log,
    remove_data,
)


def _written(log: Path) -> int:
    """Return a log file's size without the space that etcd has preallocated."""
    return len(log.read_bytes().rstrip(b"\0"))


def _overwrite(file: Path, offset: int, content: bytes) -> None:
    with file.open("r+b") as opened:
        opened.seek(offset)
        opened.write(content)


def _cut(file: Path, size: int) -> None:
    with file.open("r+b") as opened:
        opened.truncate(size)
