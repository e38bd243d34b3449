"""Compares a directory with its copy: content, owners, modes, times, attributes. Blocking."""

import os
import stat
import threading
from collections.abc import Iterator
from pathlib import Path

from shoal.common.sparse_files import same_content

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
        return same_content(one.fileno(), other.fileno(), stop.is_set)
