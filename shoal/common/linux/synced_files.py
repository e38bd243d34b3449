"""Writes files so that a power cut leaves none of them empty or half written. Blocking."""

import os
from pathlib import Path


def write_synced(file: Path, content: bytes, mode: int = 0o600) -> None:
    """Write a file, and wait until it is on disk."""
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as target:
        target.write(content)
        target.flush()
        os.fsync(target.fileno())


def replace_synced(file: Path, content: bytes, mode: int = 0o600) -> None:
    """Replace a file atomically: after a crash it has the old content or the new."""
    fresh = file.with_name(file.name + ".new")
    write_synced(fresh, content, mode)
    fresh.rename(file)
    sync_directory(file.parent)


def sync_directory(directory: Path) -> None:
    """Wait until a rename or a new entry of the directory is on disk."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
