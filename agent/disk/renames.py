"""Atomic renames that `os.rename` does not offer. They raise OSError."""

import ctypes
import os
from pathlib import Path

_AT_FDCWD = -100
_NOREPLACE, _EXCHANGE = 1, 2
_libc = ctypes.CDLL(None, use_errno=True)


def exchange(
    source: str | Path, target: str | Path, *, target_directory: int = _AT_FDCWD
) -> None:
    """Swap two entries in one step: a crash leaves the old one or the new one."""
    _rename(source, target, target_directory, _EXCHANGE)


def rename_new(source: str, target: str, *, target_directory: int) -> None:
    """Rename, unless the target exists."""
    _rename(source, target, target_directory, _NOREPLACE)


def _rename(source: str | Path, target: str | Path, directory: int, flags: int) -> None:
    if _libc.renameat2(_AT_FDCWD, os.fsencode(source), directory, os.fsencode(target), flags):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(target))
