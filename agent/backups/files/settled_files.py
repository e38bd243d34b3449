"""Finds the files of a volume whose next change is certain to alter their stamp."""

import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.backups.databases.detection import below
from agent.runtime.oci.rootfs import open_inside
from shoal.common.linux import libc

_WRITE_NS = 2 * 10**9
"""A write stamps its file with a coarse clock, and before its data arrives."""
_MAX_FILES = 500_000
"""Bounds the memory. More files than these cannot be compared during a pause."""


def stamp_of(path: str, status: os.stat_result) -> int:
    """The inode counts, because renaming a directory changes no time of the files in it."""
    return hash((path, status.st_ino, status.st_ctime_ns))


def settled_files(volume: Path, known: set[int]) -> set[int]:
    """Return the stamps of the settled files. `known` is the previous result."""
    limit, settled = time.time_ns() - _WRITE_NS, set[int]()
    for path, status in islice(_files_in(volume), _MAX_FILES):
        if (stamp := stamp_of(path, status)) in known:
            settled.add(stamp)
        elif status.st_ctime_ns < limit:
            with suppress(OSError):  # it is copied again, and `cp` reports a lasting error
                if stat.S_ISREG(status.st_mode):
                    _write_back(volume, path)
                settled.add(stamp)
    return settled


def _write_back(volume: Path, path: str) -> None:
    """A write through `mmap` changes the file's times only if its page was clean."""
    descriptor = open_inside(volume, path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
    try:
        libc.write_back(descriptor)
    finally:
        os.close(descriptor)


def _files_in(volume: Path) -> Iterator[tuple[str, os.stat_result]]:
    pending = [""]
    while pending:
        parent = pending.pop()
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            below(volume, parent) as directory,
            os.scandir(directory) as entries,
        ):
            for entry in entries:
                path = os.path.join(parent, entry.name)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(path)
                    continue
                with suppress(FileNotFoundError):
                    yield path, entry.stat(follow_symlinks=False)
