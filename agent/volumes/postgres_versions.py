"""Reads `PG_VERSION` in and below a directory. Blocking; follows no symbolic link."""

import errno
import os
import posixpath
import re
import stat
from collections import deque
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.volumes.seeding.volume_files import (
    closing_descriptor,
    open_directory,
    open_entry,
    reopen,
)

VERSION_FILE = "PG_VERSION"
_VERSION = re.compile(rb"[1-9]\d{0,2}(\.\d)?")
MAX_VERSION_BYTES = 16
MAX_DEPTH = 3
MAX_ENTRIES = 200
"""Of one directory, and of directories in all."""


def postgres_versions(root: Path, directory: str) -> dict[str, str]:
    """Return the major version of each data directory, by its path from the root.

    The result is certain for `directory` itself; the search below it is limited.

    Raises:
        OSError: `directory` is behind a link, or its version cannot be read.
    """
    found, waiting = {}, deque([(directory, 0)])
    for _ in range(MAX_ENTRIES):
        if not waiting:
            break
        path, depth = waiting.popleft()
        with (
            suppress(OSError if depth else FileNotFoundError),
            open_directory(root, path) as opened,
        ):
            if version := _version(opened):
                found[path] = version
            elif depth < MAX_DEPTH:
                waiting += ((posixpath.join(path, n), depth + 1) for n in _directories(opened))
    return found


def version_in(content: bytes) -> str:
    """Return the major version that the content of a `PG_VERSION` names, or an empty string."""
    text = content.strip()
    return text.decode() if _VERSION.fullmatch(text) else ""


def _directories(parent: int) -> list[str]:
    with os.scandir(parent) as entries:
        return sorted(
            entry.name
            for entry in islice(entries, MAX_ENTRIES)
            if entry.is_dir(follow_symlinks=False) and entry.name.isprintable()
        )


def _version(directory: int) -> str:
    with suppress(FileNotFoundError), open_entry(directory, VERSION_FILE) as entry:
        if stat.S_ISREG(os.fstat(entry).st_mode):
            with closing_descriptor(reopen(entry, os.O_RDONLY)) as file:
                if version := version_in(os.read(file, MAX_VERSION_BYTES)):
                    return version
        raise OSError(errno.EINVAL, f"{VERSION_FILE} does not name a version")
    return ""
