"""Copies each SQLite database of a volume: `VOLUME COPIES MOUNTS`.

`COPIES/copies.json` maps the copies' names to the databases' paths. A database that SQLite
cannot read is printed as JSON, with the reason. So is one whose log is out of reach, with
`null`.

A database that is mounted as a single file has its journals in the container. MOUNTS maps such
paths to the container's root and the path in it, or to `null`; see `sqlite_copies.FileMounts`.

Runs in isolated Python, so it imports only the standard library and its helpers. Most volumes
have no database, and importing `sqlite_copying` would double the time for them.
"""

import os
import stat
import sys
from collections.abc import Iterator
from itertools import chain

from shoal.common.linux import libc

_HEADER = b"SQLite format 3\0"
_SMALLEST_PAGE = 512
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def main(volume: str, copies: str, mounts: str) -> None:
    libc.die_with_parent()
    libc.unshare(libc.CLONE_NEWNS)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    libc.mount(volume, volume, libc.MS_BIND)
    flags = libc.MS_REMOUNT | libc.MS_BIND | libc.MS_NODEV | libc.MS_NOSYMFOLLOW
    libc.mount(None, volume, flags)
    databases, copied = _databases(volume), "{}"
    if (first := next(databases, None)) is not None:
        from agent.backups.files.sqlite_copying import copy_all

        copied = copy_all(volume, chain([first], databases), copies, mounts)
    with open(os.path.join(copies, "copies.json"), "w", encoding="ascii") as file:
        file.write(copied)


def _databases(volume: str) -> Iterator[tuple[str, int]]:
    """Yield the path and a descriptor of each database; its size is a multiple of a page."""
    directories = [""]
    while directories:
        parent = directories.pop()
        for entry in _entries(os.path.join(volume, parent)):
            path = os.path.join(parent, entry.name)
            try:
                if entry.is_dir(follow_symlinks=False):
                    directories.append(path)
                    continue
                found = entry.stat(follow_symlinks=False)
                has_pages = found.st_size and not found.st_size % _SMALLEST_PAGE
                if not (has_pages and stat.S_ISREG(found.st_mode)):
                    continue
                descriptor = os.open(entry.path, _OPEN)
            except OSError:  # it has vanished; restic reports any other cause
                continue
            if _has_header(descriptor):
                yield path, descriptor
            os.close(descriptor)


def _entries(directory: str) -> Iterator[os.DirEntry[str]]:
    try:
        with os.scandir(directory) as listing:
            yield from listing
    except OSError:  # as for a file
        return


def _has_header(descriptor: int) -> bool:
    try:
        return os.pread(descriptor, len(_HEADER), 0) == _HEADER
    except OSError:
        return False


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"cannot copy the SQLite databases: {error}")
