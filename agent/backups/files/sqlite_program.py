"""Copies each SQLite database of a volume: `VOLUME COPIES MOUNTS`.

`COPIES/candidates` has the paths of the files that may be one, each as a line of hex digits.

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

from agent.backups.files.safe_mount import enter_view
from shoal.common.linux import libc

_HEADER = b"SQLite format 3\0"
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def main(volume: str, copies: str, mounts: str) -> None:
    libc.die_with_parent()
    enter_view(volume, is_read_only=False)
    databases, copied = _databases(volume, os.path.join(copies, "candidates")), "{}"
    if (first := next(databases, None)) is not None:
        from agent.backups.files.sqlite_copying import copy_all

        copied = copy_all(volume, chain([first], databases), copies, mounts)
    with open(os.path.join(copies, "copies.json"), "w", encoding="ascii") as file:
        file.write(copied)


def _databases(volume: str, candidates: str) -> Iterator[tuple[str, int]]:
    """Yield the path and a descriptor of each candidate that is a database."""
    with open(candidates, encoding="ascii") as lines:
        for line in lines:
            path = os.fsdecode(bytes.fromhex(line))
            try:
                descriptor = os.open(os.path.join(volume, path), _OPEN)
            except OSError:  # it has vanished; restic reports any other cause
                continue
            if stat.S_ISREG(os.fstat(descriptor).st_mode) and _has_header(descriptor):
                yield path, descriptor
            os.close(descriptor)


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
