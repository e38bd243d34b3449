"""Measures the disk usage of directories: volumes and containers' writable layers.

Measuring a million files takes minutes, and monitoring tools ask every few seconds. So requests
for the same directory share one measurement, and at most two threads measure. Called by the
engine and the API.
"""

import asyncio
import contextlib
import os
from pathlib import Path
from weakref import WeakValueDictionary

from shoal.common.clock import monotonic

_MAX_THREADS = 2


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
    """Return a tree's size in bytes; hard-linked files count once.

    Iterative, because trees can exceed Python's recursion limit. Paths beyond the kernel's
    length limit are not counted.
    """
    total = 0
    seen: set[tuple[int, int]] = set()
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
                if status.st_ino not in inodes:
                    inodes.add(status.st_ino)
                    size += status.st_blocks * 512
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
    return size, len(inodes)


def _size_of_file(entry: os.DirEntry[str], seen: set[tuple[int, int]]) -> int:
    try:
        status = entry.stat(follow_symlinks=False)
    except OSError:
        return 0  # deleted in the meantime
    if status.st_nlink > 1:
        if (status.st_dev, status.st_ino) in seen:
            return 0
        seen.add((status.st_dev, status.st_ino))
    return status.st_size
