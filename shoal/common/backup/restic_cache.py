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
    files = sorted(_cached_files(state / _DIRECTORY))
    excess = sum(size for _, size, _ in files) - limit
    for _, size, path in files:
        if excess <= 0:
            return
        path.unlink(missing_ok=True)
        excess -= size


def _cached_files(cache: Path) -> Iterator[tuple[float, int, Path]]:
    for folder, _, names in os.walk(cache):
        for path in (Path(folder, name) for name in names if len(name) == _NAME_LENGTH):
            with suppress(FileNotFoundError):  # another restic is running
                status = path.stat()
                yield max(status.st_atime, status.st_mtime), status.st_blocks * 512, path
