"""Writes files so that a power cut leaves none of them empty or half written. Blocking."""

import contextlib
import os
from pathlib import Path
from typing import Literal


def write_synced(file: Path, content: bytes, mode: int = 0o600) -> None:
    """Write a file, and wait until it is on disk."""
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as target:
        target.write(content)
        target.flush()
        os.fsync(target.fileno())


def replace_file(
    file: Path,
    content: bytes,
    mode: int = 0o600,
    *,
    sync: Literal["all", "content", "none"] = "all",
    owner: tuple[int, int] | None = None,
) -> None:
    """Replace a file atomically: readers see the old content or the new.

    With `sync="all"` the new content is on disk when this returns. With `"content"` a power cut
    leaves the old or the new content; with `"none"` it may leave an empty file.
    """
    staged = staged_file(file)
    try:
        # No O_TRUNC, so that blocks the caller has reserved are used on a full disk.
        with open(os.open(staged, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as target:
            target.write(content)
            target.truncate()
            if owner is not None:
                os.fchown(target.fileno(), *owner)
            os.fchmod(target.fileno(), mode)
            if sync != "none":
                os.fsync(target.fileno())
        staged.replace(file)
    except OSError:
        with contextlib.suppress(OSError):
            staged.unlink()  # an incomplete file would only take space
        raise
    if sync == "all":
        sync_directory(file.parent)


def remove_file(file: Path) -> None:
    """Delete a file if it exists. A read-only disk refuses that even for a missing one."""
    if os.path.lexists(file):
        file.unlink(missing_ok=True)


def staged_file(file: Path) -> Path:
    """Return the temporary file that `replace_file` writes and then renames."""
    return file.with_name(f"{file.name}.new")


def sync_directory(directory: Path) -> None:
    """Wait until a rename or a new entry of the directory is on disk."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
