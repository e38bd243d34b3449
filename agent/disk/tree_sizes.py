"""Measures the disk usage of directories: volumes and containers' writable layers.

Measuring a million files takes minutes, and monitoring tools ask every few seconds. So requests
for the same directory share one measurement, and at most two threads measure. Called by the
engine and the API.
"""

import asyncio
import contextlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from weakref import WeakValueDictionary

from agent.disk.file_ids import file_id
from shoal.common.clock import monotonic
from shoal.common.sparse_files import data_ranges
from shoal.model.volumes.room import CopySize

_MAX_THREADS = 2
_MAY_BE_PREALLOCATED = 1 << 20
_MAY_BE_INLINE = 4096
"""A file system may keep a file of this size in its inode, without a block."""


class _Measurement:
    """A directory's last measured size, and the time that measurement started."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.started = -1.0
        self.size = 0


class TreeSizes:
    """Measures directory sizes; each result comes from a scan begun after its request."""

    def __init__(self) -> None:
        self._threads = asyncio.Semaphore(_MAX_THREADS)
        self._measurements = WeakValueDictionary[Path, _Measurement]()

    async def of(self, directory: Path) -> int:
        """Return the total size of the files in a directory, in bytes."""
        requested_at = monotonic()
        measurement = self._measurements.setdefault(directory, _Measurement())
        async with measurement.lock:
            if measurement.started < requested_at:
                async with self._threads:
                    started = monotonic()
                    measurement.size = await asyncio.to_thread(size_of, directory)
                    measurement.started = started
            return measurement.size


def size_of(directory: Path) -> int:
    """Return a tree's size in bytes; hard-linked files count once, and holes not at all.

    Iterative, because trees can exceed Python's recursion limit. Paths beyond the kernel's
    length limit are not counted.
    """
    total = 0
    seen: set[int] = set()
    pending = [str(directory)]
    while pending:
        with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                else:
                    total += _size_of_file(entry, seen)
    return total


def measure_files(directory: Path) -> tuple[int, int]:
    """Return the allocated bytes and the number of a tree's files. Holes take no room."""
    size, inodes = 0, set()
    pending = [str(directory)]
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                status = entry.stat(follow_symlinks=False)
                if file_id(status) not in inodes:
                    inodes.add(file_id(status))
                    size += status.st_blocks * 512
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
    return size, len(inodes)


def copy_size(directory: Path, left_out: Iterable[str] = ()) -> CopySize:
    """Return the room for a copy that keeps holes and hard links. The files may be in use."""
    expected, least, files = 0, 0, 0
    linked = set[int]()
    skipped = {str(directory / path) for path in left_out}
    pending = [str(directory)]
    while pending:
        with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.path in skipped:
                    continue
                with contextlib.suppress(OSError):  # deleted in the meantime
                    status = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(status.st_mode):
                        pending.append(entry.path)
                    elif file_id(status) in linked:
                        continue
                    elif status.st_nlink > 1:
                        linked.add(file_id(status))
                    files += 1
                    expected += status.st_blocks * 512
                    least += _written_bytes(entry.path, status)
    return CopySize(expected=max(expected, least), least=least, files=files)


def _written_bytes(path: str, status: os.stat_result) -> int:
    """Count neither holes nor room that is only reserved: a copy leaves out both."""
    if not stat.S_ISREG(status.st_mode):
        return 0
    if status.st_blocks * 512 < _MAY_BE_PREALLOCATED:
        return min(status.st_size, status.st_blocks * 512)
    with contextlib.ExitStack() as stack:
        # A container may have put a device or a pipe there, which must not be opened.
        stack.callback(os.close, handle := os.open(path, os.O_PATH | os.O_NOFOLLOW))
        if not os.path.samestat(found := os.fstat(handle), status):
            return 0
        if not stat.S_ISREG(found.st_mode):  # it has got the number of the deleted file
            return 0
        flags = os.O_RDONLY | os.O_NONBLOCK
        stack.callback(os.close, file := os.open(f"/proc/self/fd/{handle}", flags))
        return sum(end - start for start, end in data_ranges(file, 0, status.st_size))


def _size_of_file(entry: os.DirEntry[str], seen: set[int]) -> int:
    try:
        status = entry.stat(follow_symlinks=False)
    except OSError:
        return 0  # deleted in the meantime
    if status.st_nlink > 1:
        if file_id(status) in seen:
            return 0
        seen.add(file_id(status))
    return min(status.st_size, max(status.st_blocks * 512, _MAY_BE_INLINE))
