"""Finds the files that processes can write to at any time. Blocking."""

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec


class OpenFiles(msgspec.Struct, frozen=True):
    """Inode numbers, without devices: Btrfs shows another device in `/proc` than in `stat`."""

    written: frozenset[int] = frozenset()
    mapped: frozenset[int] = frozenset()


def open_files(pids: Iterable[int]) -> OpenFiles:
    """Return what the processes have open for writing, and what they have mapped for it."""
    written, mapped = set[int](), set[int]()
    for process in (Path("/proc", str(pid)) for pid in pids):
        with suppress(OSError):  # it has just exited
            for line in (process / "maps").read_bytes().splitlines():
                _, rights, _, _, inode, *_ = line.split()
                if rights[1::2] == b"ws":
                    mapped.add(int(inode))
            written.update(filter(None, map(_written_inode, (process / "fd").iterdir())))
    return OpenFiles(frozenset(written | mapped), frozenset(mapped))


def _written_inode(link: Path) -> int | None:
    """Read only `/proc`, since the file may be on a file server that hangs."""
    with suppress(OSError):  # it was just closed
        if link.lstat().st_mode & stat.S_IWUSR and os.readlink(link).startswith("/"):
            for line in (link.parents[1] / "fdinfo" / link.name).read_bytes().splitlines():
                if line.startswith(b"ino:"):
                    return int(line.split()[1])
    return None
