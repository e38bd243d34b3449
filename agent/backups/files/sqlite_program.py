"""Copies each SQLite database of a volume with SQLite's backup API: `VOLUME COPIES MOUNTS`.

A copy has the database's committed transactions, also those in its write-ahead log, and its
owner, mode, times and extended attributes. `COPIES/copies.json` maps the copies' names to the
databases' paths. A database that SQLite cannot read is printed as JSON, with the reason.
So is one whose log is out of reach, with `null`.

A database that is mounted as a single file has its journals in the container. MOUNTS maps such
paths to the container's root and the path in it, or to `null`; see `sqlite_copies.FileMounts`.

SQLite opens files by name, so it runs confined to the volume or that root: a container's
symbolic link leads nowhere else. Runs in isolated Python, so it imports only the standard
library and two helpers.
"""

import json
import os
import sqlite3
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from urllib.parse import quote

from agent.disk.confinement import confine
from shoal.common.linux import libc

_HEADER = b"SQLite format 3\0"
_SMALLEST_PAGE = 512
_MODE_OFFSET, _WAL_MODE = 18, b"\2"
_LOCKED_SECONDS = 20.0
_NOT_COPIED = 3
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
_OWN_FAULTS = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM)


def main(volume: str, copies: str, mounts: str) -> None:
    libc.die_with_parent()
    libc.unshare(libc.CLONE_NEWNS)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    libc.mount(volume, volume, libc.MS_BIND)
    flags = libc.MS_REMOUNT | libc.MS_BIND | libc.MS_NODEV | libc.MS_NOSYMFOLLOW
    libc.mount(None, volume, flags)
    copied: dict[str, str] = {}
    mounted: dict[str, list[str] | None] = json.loads(mounts)
    for number, (path, descriptor) in enumerate(_databases(volume)):
        copy = os.path.join(copies, str(number))
        seen = mounted.get(path)
        if seen and not os.path.ismount(seen[0]):  # the container has just exited
            seen = None
        if _copy_in_child(volume, path, copy, seen):
            _copy_metadata(descriptor, copy)
            copied[str(number)] = path
            has_log = os.pread(descriptor, 1, _MODE_OFFSET) == _WAL_MODE
            if has_log and path in mounted and not seen:
                _report(path, None)
    with open(os.path.join(copies, "copies.json"), "w", encoding="ascii") as file:
        json.dump(copied, file)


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


def _report(path: str, reason: str | None) -> None:
    os.write(1, f"{json.dumps([path, reason])}\n".encode())


def _copy_in_child(volume: str, path: str, copy: str, seen: list[str] | None) -> bool:
    """Return whether the database was copied. Each takes a process, as confining is final."""
    if not (child := os.fork()):
        status = 1
        try:
            status = _copy(volume, path, copy, seen)
        except (OSError, sqlite3.Error) as error:
            sys.stderr.write(f"cannot copy the SQLite database {path!a}: {error}\n")
        finally:
            os._exit(status)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if status not in (0, _NOT_COPIED):
        sys.exit(1)
    return not status


def _enter(volume: str, path: str, seen: list[str] | None) -> str:
    """Confine this process to where a database has its journals; return its path there."""
    if seen is None:
        confine(volume)
        return f"/{path}"
    root, destination = seen
    source = os.path.join(volume, path)
    database = os.stat(source)
    confine(root, [{"source": source, "destination": destination, "rw": True}])
    if not os.path.samestat(database, os.stat(destination)):
        raise OSError(f"its container no longer has it at {destination}: restart the container")
    return destination


def _copy(volume: str, path: str, copy: str, seen: list[str] | None) -> int:
    deadline = time.monotonic() + _LOCKED_SECONDS

    def give_up_if_locked(status: int, *_: int) -> None:
        if status != sqlite3.SQLITE_DONE and time.monotonic() > deadline:
            raise TimeoutError("another process keeps it locked")

    with closing(sqlite3.connect(copy)) as target:
        target.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
        file = _enter(volume, path, seen)
        address = f"file:{quote(os.fsencode(file))}?mode=rw"
        try:
            with closing(sqlite3.connect(address, uri=True, timeout=1)) as source:
                source.backup(target, progress=give_up_if_locked, sleep=0.05)
        except (TimeoutError, sqlite3.Error) as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in _OWN_FAULTS:
                raise
            if os.path.lexists(file):
                _report(path, str(error))
            return _NOT_COPIED
    return 0


def _copy_metadata(database: int, copy: str) -> None:
    found = os.fstat(database)
    os.chown(copy, found.st_uid, found.st_gid)
    os.chmod(copy, stat.S_IMODE(found.st_mode))
    for name in os.listxattr(database):
        os.setxattr(copy, name, os.getxattr(database, name))
    os.utime(copy, ns=(found.st_atime_ns, found.st_mtime_ns))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"cannot copy the SQLite databases: {error}")
