"""Finds the data directories that a container's servers have open. Blocking.

A search finds only databases near the top of a volume, and cannot tell them from copies.
"""

import os
import posixpath
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from agent.backups.databases.detection import DATABASES, DataDirectory, data_directories
from agent.engine.records import MountPoint
from shoal.model.volumes.snapshot_content import DumpFormat

_LOCK_OF_MONGODB = "/WiredTiger.lock"
"""The other servers make their data directory the working directory."""


class Served(msgspec.Struct, frozen=True):
    """A data directory in use: its path in the container, and its device and inode."""

    format: DumpFormat
    path: str
    identity: tuple[int, int]


def served_directories(pids: Iterable[int]) -> set[Served]:
    found = set()
    for process in (Path(f"/proc/{pid}") for pid in pids):
        with suppress(OSError):  # it has just exited
            name = (process / "comm").read_text(errors="replace").strip()
            for kind, database in DATABASES.items():
                if name in database.servers and (served := _served(process, kind)):
                    found.add(served)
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


def _served(process: Path, kind: DumpFormat) -> Served | None:
    path = os.readlink(directory := process / "cwd")
    if kind is DumpFormat.MONGODB:
        for link in (process / "fd").iterdir():
            with suppress(OSError):  # it has just been closed
                if (file := os.readlink(link)).endswith(_LOCK_OF_MONGODB):
                    path = posixpath.dirname(file)
                    directory = process / "root" / path.lstrip("/")
                    break
    markers = DATABASES[kind].markers
    if markers and not any(os.path.lexists(directory / marker) for marker in markers):
        return None
    return Served(kind, path, _identity(directory))


def _identity(directory: Path) -> tuple[int, int]:
    found = directory.stat()
    return found.st_dev, found.st_ino
