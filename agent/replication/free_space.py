"""The disk space that copies may take. Every node reports it, so this imports little."""

import os
from pathlib import Path

_SPARE_FRACTION, _SPARE_BYTES = 0.05, 1 << 30  # left to the store, logs and images


def free_space(directory: Path) -> int:
    """Return the bytes that images may still take on a directory's disk. Blocking."""
    disk = os.statvfs(next(path for path in (directory, *directory.parents) if path.exists()))
    spare = min(int(disk.f_blocks * disk.f_frsize * _SPARE_FRACTION), _SPARE_BYTES)
    return max(disk.f_bavail * disk.f_frsize - spare, 0)
