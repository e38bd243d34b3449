"""The state of watched files, and what has changed between two states.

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
    """Differs once a file was written or replaced. Of a directory, only the mode counts."""

    mode: int
    size: int = 0
    modified: int = 0
    inode: int = 0
    changed: int = 0  # unlike `modified`, no program can set it back


Snapshot = Mapping[str, FileState]
"""By path in the watched directory, each directory before its content; a watched file is ""."""


class Changes(NamedTuple):
    """Paths of a snapshot. One that has become another kind of file is in both lists."""

    removed: Sequence[str]
    written: Sequence[str]


def take_snapshot(path: Path, filters: Sequence[FileFilter]) -> Snapshot:
    """Return the state of a file or directory; empty if there is none.

    Raises:
        OSError: it cannot be read.
    """
    found = {"": path.stat()} if path.is_file() else list_files(path, filters)
    return {name: _state(status) for name, status in found.items()}


def _state(status: os.stat_result) -> FileState:
    if stat.S_ISDIR(status.st_mode):
        return FileState(status.st_mode)
    return FileState(
        status.st_mode, status.st_size, status.st_mtime_ns, status.st_ino, status.st_ctime_ns
    )


def changes_between(old: Snapshot, new: Snapshot, root: Path) -> Changes:
    """Compare two states of `root`."""

    def is_gone(path: str) -> bool:
        if path in new:
            return stat.S_IFMT(new[path].mode) != stat.S_IFMT(old[path].mode)
        # A directory also leaves the list with its last included file, and may have others.
        return not (stat.S_ISDIR(old[path].mode) and os.path.isdir(root / path))

    gone = {path for path in old if is_gone(path)}
    return Changes(
        removed=sorted(path for path in gone if not path or os.path.dirname(path) not in gone),
        written=[path for path, state in new.items() if old.get(path) != state],
    )
