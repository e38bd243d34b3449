"""Describes the files of a seed or a volume. Pure."""

from collections.abc import Iterator, Mapping
from enum import IntEnum

import msgspec

ROOT = ""
"""The path of a volume's root. Other paths are relative to it."""


class Kind(IntEnum):
    """A file type. `SPECIAL` is a named pipe, a socket or a device."""

    DIRECTORY = 0
    FILE = 1
    SYMLINK = 2
    SPECIAL = 3


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or symlink.

    Attributes:
        digest: SHA-256 of a file's content or a symlink's target; empty if it was not read.
        is_tracked: Git tracks it.
        stamp: inode and ctime when the digest was last verified. Unlike mtime, programs cannot
            reset ctime.
    """

    kind: Kind
    digest: bytes = b""
    size: int = 0
    mode: int = 0
    owner: tuple[int, int] = (0, 0)
    is_tracked: bool = False
    stamp: tuple[int, int] | None = None


Entries = Mapping[str, Entry]


def same_content(first: Entry | None, second: Entry | None) -> bool:
    """Whether two entries have equal content (or are both missing)."""
    if first is None or second is None:
        return first is second
    if first.kind is not second.kind:
        return False
    is_read = bool(first.digest) or first.kind in (Kind.DIRECTORY, Kind.SPECIAL)
    return is_read and first.digest == second.digest


def is_directory(entry: Entry | None) -> bool:
    return entry is not None and entry.kind is Kind.DIRECTORY


def parent_of(path: str) -> str:
    return path.rpartition("/")[0]


def child_of(directory: str, name: str) -> str:
    return f"{directory}/{name}" if directory else name


def with_parents(path: str) -> Iterator[str]:
    """Yield a path and the directories above it, the root last."""
    while path:
        yield path
        path = parent_of(path)
    yield ROOT
