"""Finds files by a pattern. `Path.glob` would take an I/O error for an empty directory."""

import os
from fnmatch import fnmatchcase
from pathlib import Path

from shoal.path_errors import MISSING


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return the paths below a directory, which may be missing. Blocking; `**` is not known."""
    first, _, rest = pattern.partition("/")
    try:
        names = os.listdir(directory)
    except OSError as error:
        if error.errno not in MISSING:
            raise
        return []
    found = [directory / name for name in names if fnmatchcase(name, first)]
    return [path for child in found for path in matching(child, rest)] if rest else found
