"""The part of `sqlite_program` that copies databases with SQLite's backup API.

A copy has the database's committed transactions, also those in its write-ahead log, and its
owner, mode, times and extended attributes.

SQLite opens files by name, so it runs confined to the volume or a container's root: a
container's symbolic link leads nowhere else.
"""

import json
import os
import sqlite3
import stat
import sys
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from urllib.parse import quote

from agent.disk.confinement import confine

_MODE_OFFSET, _WAL_MODE = 18, b"\2"
_LOCKED_SECONDS = 20.0
_NOT_COPIED = 3
_OWN_FAULTS = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM)


def copy_all(
    volume: str, databases: Iterable[tuple[str, int]], copies: str, mounts: str
) -> str:
    """Copy the databases, given by path and descriptor; return the text of `copies.json`."""
    copied: dict[str, str] = {}
    mounted: dict[str, list[str] | None] = json.loads(mounts)
    linked: dict[tuple[int, int], list[str]] = {}  # the copies of each file's hard links
    complete = set[tuple[int, int]]()
    for number, (path, descriptor) in enumerate(databases):
        copy = os.path.join(copies, str(number))
        found = os.fstat(descriptor)
        others = linked.setdefault(inode := (found.st_dev, found.st_ino), [])
        # A journal belongs to the one name by which the program has opened the database.
        is_used = path in mounted or _has_journal(os.path.join(volume, path))
        if others and (inode in complete or not is_used):
            os.link(others[0], copy)
            others.append(copy)
            copied[str(number)] = path
            continue
        seen = mounted.get(path)
        if seen and not os.path.ismount(seen[0]):  # the container has just exited
            seen = None
        if _copy_in_child(volume, path, copy, seen):
            _copy_metadata(descriptor, copy)
            for other in others:
                os.unlink(other)
                os.link(copy, other)
            others.append(copy)
            if is_used:
                complete.add(inode)
            copied[str(number)] = path
            has_log = os.pread(descriptor, 1, _MODE_OFFSET) == _WAL_MODE
            if has_log and path in mounted and not seen:
                _report(path, None)
    return json.dumps(copied)


def _has_journal(database: str) -> bool:
    for suffix in ("-wal", "-journal"):
        with suppress(OSError):
            if os.lstat(database + suffix).st_size:
                return True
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
        confine(volume, flags=0)  # the view is restricted, and a new one would hide its mounts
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
