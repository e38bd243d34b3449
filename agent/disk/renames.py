"""Atomic renames that `os.rename` does not offer. They raise OSError."""

import os
from pathlib import Path

from shoal.common.linux import libc

_NOREPLACE, _EXCHANGE = 1, 2


def exchange(
    source: str | Path, target: str | Path, *, target_directory: int = libc.AT_FDCWD
) -> None:
    """Swap two entries in one step: a crash leaves the old one or the new one."""
    _rename(source, target, target_directory, _EXCHANGE)


def rename_new(source: str, target: str, *, target_directory: int) -> None:
    """Rename, unless the target exists."""
    _rename(source, target, target_directory, _NOREPLACE)


def _rename(source: str | Path, target: str | Path, directory: int, flags: int) -> None:
    old, new = os.fsencode(source), os.fsencode(target)
    libc.check(libc.LIBC.renameat2(libc.AT_FDCWD, old, directory, new, flags), target)
