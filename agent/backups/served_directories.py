"""Finds the data directories that a container's servers have open. Blocking.

A search finds only databases near the top of a volume, and cannot tell them from copies.
A server's process may have any name, as behind the wrappers of Nix.
"""

import os
import posixpath
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from agent.backups.databases.detection import (
    DATABASES,
    DataDirectory,
    data_directories,
    matches,
)
from agent.engine.records import MountPoint
from shoal.model.volumes.snapshot_content import DumpFormat

_LOCK_OF_MONGODB = "WiredTiger.lock"
"""The other servers make their data directory the working directory."""
_HELD_FILES = {
    DumpFormat.MYSQL: "ibdata1 mysql.ibd",
    DumpFormat.MONGODB: _LOCK_OF_MONGODB,
    DumpFormat.REDIS: "*.aof",
}
"""Redis without an append-only file holds nothing, so only its name or a label reveals it."""


class Served(msgspec.Struct, frozen=True):
    """A data directory in use: its path in the container, and its device and inode."""

    format: DumpFormat
    path: str
    identity: tuple[int, int]


def served_directories(pids: Iterable[int]) -> set[Served]:
    found = set[Served]()
    for process in (Path(f"/proc/{pid}") for pid in pids):
        with suppress(OSError):  # it has just exited
            found.update(_served_by(process))
    return found


def databases_in(
    files: Path, mount: MountPoint, served: Iterable[Served]
) -> list[DataDirectory]:
    """Return the databases of a mounted volume, without mere copies of those served."""
    served = list(served)
    kinds: dict[str, DumpFormat] = {}
    for directory in served:
        relative = posixpath.relpath(directory.path, mount.destination)
        if relative.partition("/")[0] != "..":
            path = posixpath.normpath(f"/{mount.subpath}/{relative}").lstrip("/")
            kinds[path] = directory.format
    if not (found := data_directories(files, kinds)):
        unsaved = (path for path, kind in kinds.items() if kind is DumpFormat.REDIS)
        return [
            DataDirectory(DumpFormat.REDIS, p, is_alone=True, has_files=False) for p in unsaved
        ]
    return [d for d in found if not _is_served_elsewhere(d.format, files, found, served)]


def _is_served_elsewhere(
    kind: DumpFormat, files: Path, found: Sequence[DataDirectory], served: Sequence[Served]
) -> bool:
    in_use = {s.identity for s in served if s.format is kind}
    if kind is DumpFormat.REDIS or not in_use:
        return False
    return in_use.isdisjoint(_identity(files / d.path) for d in found if d.format is kind)


def _served_by(process: Path) -> Iterator[Served]:
    name = (process / "comm").read_text(errors="replace").strip()
    written = _written_files(process)
    for kind, database in DATABASES.items():
        path = os.readlink(directory := process / "cwd")
        if kind is DumpFormat.MONGODB and _LOCK_OF_MONGODB in written:
            path = written[_LOCK_OF_MONGODB]
            directory = process / "root" / path.lstrip("/")
        markers = database.markers
        if markers and not any(os.path.lexists(directory / marker) for marker in markers):
            continue
        if name in database.servers or _has_lock(process, kind, written):
            yield Served(kind, path, _identity(directory))


def _has_lock(process: Path, kind: DumpFormat, written: Iterable[str]) -> bool:
    """Whether a process holds what only a server does, unlike a shell in its directory."""
    if kind is DumpFormat.POSTGRES:  # it locks its directory with System V shared memory
        return b" /SYSV" in (process / "maps").read_bytes()
    return any(matches(name, _HELD_FILES[kind]) for name in written)


def _written_files(process: Path) -> dict[str, str]:
    """Return the directory of each file that a process has open for writing, by file name.

    The topmost one counts: MongoDB has a second lock file in a scratch directory.
    """
    files: dict[str, str] = {}
    for link in (process / "fd").iterdir():
        with suppress(OSError):  # it has just been closed
            if link.lstat().st_mode & stat.S_IWUSR:
                directory, name = posixpath.split(os.readlink(link))
                files[name] = min(directory, files.get(name, directory), key=len)
    return files


def _identity(directory: Path) -> tuple[int, int]:
    found = directory.stat()
    return found.st_dev, found.st_ino
