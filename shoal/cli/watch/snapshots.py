"""Snapshots of watched files, and the differences between two snapshots.

Files are polled. That skips ignored trees such as `node_modules`, which use up the kernel's
watches, and also works on shared folders and for directories that a tool deletes and recreates.
"""

import os
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from shoal.cli.build.file_listing import FileFilter, list_files


class FileState(NamedTuple):
    """File metadata used to detect changes. For a directory, only the mode is kept."""

    mode: int
    size: int = 0
    modified: int = 0
    inode: int = 0
    changed: int = 0  # ctime: unlike `modified`, programs cannot reset it


Snapshot = Mapping[str, FileState]
"""File states by relative path ("" for a single watched file), parents first."""


class Changes(NamedTuple):
    """Changed paths. A path whose file type changed is in both lists."""

    removed: Sequence[str]
    written: Sequence[str]


def take_snapshot(path: Path, filters: Sequence[FileFilter]) -> Snapshot:
    """Snapshot a file or directory; empty if it is missing, OSError if it is unreadable."""
    found = {"": path.stat()} if path.is_file() else list_files(path, filters)
    return {name: _state(status) for name, status in found.items()}


def _state(status: os.stat_result) -> FileState:
    if stat.S_ISDIR(status.st_mode):
        return FileState(status.st_mode)
    return FileState(
        status.st_mode, status.st_size, status.st_mtime_ns, status.st_ino, status.st_ctime_ns
    )


def changes_between(old: Snapshot, new: Snapshot, root: Path) -> Changes:
    """Compare two snapshots of `root`."""

    def is_gone(path: str) -> bool:
        if path in new:
            return stat.S_IFMT(new[path].mode) != stat.S_IFMT(old[path].mode)
        # A directory drops out of the snapshot with its last included file, but may still
        # exist.
        return not (stat.S_ISDIR(old[path].mode) and os.path.isdir(root / path))

    gone = {path for path in old if is_gone(path)}
    return Changes(
        removed=sorted(path for path in gone if not path or os.path.dirname(path) not in gone),
        written=[path for path, state in new.items() if old.get(path) != state],
    )
