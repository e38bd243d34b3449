"""restic's cache and temporary files, under the host's state directory. Blocking.

The cache holds encrypted copies of indexes and directory listings. restic downloads a missing
file again, so any file can be deleted.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from shoal.model.errors import FailedPrecondition

MAX_CACHE_BYTES = 512 << 20
_DIRECTORY = "restic"
_FOLDERS = {"RESTIC_CACHE_DIR": "cache", "TMPDIR": "tmp"}
_NAME_LENGTH = 64
_TRIMMED_SHARE = 0.9
"""A trim reads the whole cache, so it makes room for more than the next run."""
_FILE_CLOCK_LAG_NS = 1_000_000_000
"""The kernel stamps files with a coarse clock, and some file systems keep only seconds."""


class _Folder(NamedTuple):
    """The cache of one repository. restic sets its modification time whenever it opens it."""

    opened_ns: int
    size: int


_measured: dict[str, _Folder] = {}
_trimming = threading.Lock()


def prepare_cache(state: Path) -> dict[str, str]:
    """Create the directories; return the environment variables that name them."""
    root = state / _DIRECTORY
    directories = {variable: root / name for variable, name in _FOLDERS.items()}
    try:
        for directory in (root, *directories.values()):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise FailedPrecondition(f"cannot create {root}: {error.strerror}") from error
    return {name: str(directory) for name, directory in directories.items()}


def trim_cache(state: Path, since_ns: int, limit: int = MAX_CACHE_BYTES) -> None:
    """Delete the least recently used files if the cache has more than `limit` bytes.

    `since_ns` is the time at which the restic that has just ended was started.
    """
    with _trimming:
        if _measure(state / _DIRECTORY, since_ns) <= limit:
            return
        _measured.clear()
        files = sorted(_cached_files(str(state / _DIRECTORY)))
        excess = sum(size for _, size, _ in files) - limit * _TRIMMED_SHARE
        for _, size, path in files:
            if excess <= 0:
                return
            Path(path).unlink(missing_ok=True)
            excess -= size


def _measure(root: Path, since_ns: int) -> int:
    """Return the cache's size. Only the folders that restic has opened are read again.

    Otherwise each backup would read the caches of all volumes.
    """
    earlier = dict(_measured)
    _measured.clear()
    for path, opened_ns in _folders(root):
        folder = earlier.get(path)
        is_recent = opened_ns >= since_ns - _FILE_CLOCK_LAG_NS
        if folder is None or folder.opened_ns != opened_ns or is_recent:
            folder = _Folder(opened_ns, sum(size for _, size, _ in _cached_files(path)))
        _measured[path] = folder
    return sum(folder.size for folder in _measured.values())


def _folders(root: Path) -> Iterator[tuple[str, int]]:
    """Yield the path and modification time of each cache, also those of `restic check`."""
    for name in _FOLDERS.values():
        with suppress(OSError), os.scandir(root / name) as entries:  # a user has deleted it
            for entry in entries:
                with suppress(FileNotFoundError):  # another restic is running
                    yield entry.path, entry.stat(follow_symlinks=False).st_mtime_ns


def _cached_files(folder: str) -> Iterator[tuple[float, int, str]]:
    """Yield the last use, size and path of each file. `Path` is too slow for so many."""
    with suppress(OSError), os.scandir(folder) as entries:  # another restic is running
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield from _cached_files(entry.path)
            elif len(entry.name) == _NAME_LENGTH:
                with suppress(FileNotFoundError):
                    status = entry.stat()
                    used_at = max(status.st_atime, status.st_mtime)
                    yield used_at, status.st_blocks * 512, entry.path
