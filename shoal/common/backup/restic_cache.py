"""restic's cache and temporary files, under the host's state directory. Blocking.

The cache holds encrypted copies of indexes and directory listings. restic downloads a missing
file again, so any file can be deleted.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from shoal.model.errors import FailedPrecondition

MAX_CACHE_BYTES = 512 << 20
_DIRECTORY = "restic"
_NAME_LENGTH = 64


def prepare_cache(state: Path) -> dict[str, str]:
    """Create the directories; return the environment variables that name them."""
    root = state / _DIRECTORY
    directories = {"RESTIC_CACHE_DIR": root / "cache", "TMPDIR": root / "tmp"}
    try:
        for directory in (root, *directories.values()):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise FailedPrecondition(f"cannot create {root}: {error.strerror}") from error
    return {name: str(directory) for name, directory in directories.items()}


def trim_cache(state: Path, limit: int = MAX_CACHE_BYTES) -> None:
    """Delete the least recently used files until the cache has at most `limit` bytes."""
    files = sorted(_cached_files(str(state / _DIRECTORY)))
    excess = sum(size for _, size, _ in files) - limit
    for _, size, path in files:
        if excess <= 0:
            return
        Path(path).unlink(missing_ok=True)
        excess -= size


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
