"""Compares a directory with its copy: content, owners, modes, times, attributes. Blocking."""

import errno
import os
import stat
import threading
from collections.abc import Iterator
from pathlib import Path

_PIECE = 1 << 20
_HOST_ATTRIBUTES = ("security.selinux", "btrfs.", "trusted.SGI_")


def entries(root: Path) -> Iterator[Path]:
    """Yield everything below a directory, relative to it, including subvolumes of btrfs."""
    pending = [Path()]
    while pending:
        directory = pending.pop()
        with os.scandir(root / directory) as listing:
            for entry in listing:
                yield directory / entry.name
                if entry.is_dir(follow_symlinks=False):
                    pending.append(directory / entry.name)


def first_difference(original: Path, copy: Path, stop: threading.Event) -> str:
    """Describe the first entry of `original` that differs in `copy`; "" if none does."""
    for name in entries(original):
        if stop.is_set():
            return "the comparison was interrupted"
        if not os.path.lexists(copy / name):
            return f"{name} is missing"
        wanted, found = _metadata(original / name), _metadata(copy / name)
        if aspects := [aspect for aspect in wanted if wanted[aspect] != found.get(aspect)]:
            return f"{name} differs in {' and '.join(aspects)}"
        if "size" in wanted and not _same_content(original / name, copy / name, stop):
            return f"{name} differs in content"
    return ""


def data_ranges(descriptor: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each part of a file's range that is no hole."""
    while start < end:
        try:
            start = os.lseek(descriptor, start, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        if start < end:
            hole = os.lseek(descriptor, start, os.SEEK_HOLE)
            yield start, min(hole, end)
            start = hole


def _metadata(path: Path) -> dict[str, object]:
    status = path.lstat()
    found: dict[str, object] = {
        "type or mode": status.st_mode,
        "owner": (status.st_uid, status.st_gid),
        "modification time": status.st_mtime_ns,
        "device": status.st_rdev,
        "extended attributes": {
            name: os.getxattr(path, name, follow_symlinks=False)
            for name in os.listxattr(path, follow_symlinks=False)
            if not name.startswith(_HOST_ATTRIBUTES)
        },
    }
    if stat.S_ISLNK(status.st_mode):
        found["target"] = os.readlink(path)
    elif stat.S_ISREG(status.st_mode):
        found["size"] = status.st_size
    return found


def _same_content(original: Path, copy: Path, stop: threading.Event) -> bool:
    with original.open("rb", buffering=0) as one, copy.open("rb", buffering=0) as other:
        left, right = one.fileno(), other.fileno()
        size = os.fstat(left).st_size
        pieces = {
            piece
            for descriptor in (left, right)
            for start, end in data_ranges(descriptor, 0, size)
            for piece in range(start - start % _PIECE, end, _PIECE)
        }
        return all(
            not stop.is_set() and os.pread(left, _PIECE, at) == os.pread(right, _PIECE, at)
            for at in sorted(pieces)
        )
