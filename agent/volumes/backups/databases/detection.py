"""Finds the databases in a volume by their files. Blocking; follows no symbolic link."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

import msgspec

from agent.volumes.backups.databases import mongodb, mysql, postgres, redis
from agent.volumes.backups.databases.database import Database
from shoal.model.volumes.snapshot_content import DumpFormat

DATABASES: Mapping[DumpFormat, Database] = {
    DumpFormat.POSTGRES: postgres.POSTGRES,
    DumpFormat.MYSQL: mysql.MYSQL,
    DumpFormat.MONGODB: mongodb.MONGODB,
    DumpFormat.REDIS: redis.REDIS,
}
_MAX_DEPTH = 3
_MAX_ENTRIES = 30
"""Of a directory with more entries than this, no subdirectory is searched."""
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_OF_HOME = (".bash", ".lesshst", ".profile", ".viminfo")


class DataDirectory(msgspec.Struct, frozen=True):
    """A database's directory, relative to the volume.

    `is_alone`: the volume has nothing else, so a dump can stand for all of it.
    """

    format: DumpFormat
    path: str
    is_alone: bool


def data_directories(volume: Path) -> list[DataDirectory]:
    """Return the databases near the top of a volume. An empty volume may be Redis's."""
    descriptor = os.open(volume, _DIRECTORY)
    try:
        return list(_search(descriptor, (), is_alone=True))
    finally:
        os.close(descriptor)


def _search(
    directory: int, path: tuple[str, ...], *, is_alone: bool
) -> Iterator[DataDirectory]:
    for kind, database in DATABASES.items():
        if any(_exists(directory, marker) for marker in database.markers):
            yield DataDirectory(kind, "/".join(path), is_alone)
            return
    with os.scandir(directory) as listing:
        entries = list(islice(filter(_is_data, listing), _MAX_ENTRIES + 1))
    if len(entries) > _MAX_ENTRIES:
        return
    if not path and all(redis.OWN_FILES.fullmatch(entry.name) for entry in entries):
        yield DataDirectory(DumpFormat.REDIS, "", is_alone=True)
        return
    if len(path) < _MAX_DEPTH:
        filled = [entry.name for entry in entries if not _is_empty(directory, entry.name)]
        for name in filled:
            with (
                suppress(FileNotFoundError, NotADirectoryError),
                _opened(directory, name) as child,
            ):
                yield from _search(child, (*path, name), is_alone=is_alone and len(filled) == 1)


def _is_data(entry: os.DirEntry[str]) -> bool:
    """Whether an entry is more than a link, or what a shell leaves in a home directory."""
    is_left_over = entry.name.startswith(_OF_HOME) or entry.name.endswith("_history")
    return not (is_left_over or entry.name == "lost+found" or entry.is_symlink())


def _exists(directory: int, name: str) -> bool:
    return os.access(name, os.F_OK, dir_fd=directory, follow_symlinks=False)


def _is_empty(directory: int, name: str) -> bool:
    try:
        with _opened(directory, name) as child, os.scandir(child) as listing:
            return next(listing, None) is None
    except (FileNotFoundError, NotADirectoryError):
        return False


@contextmanager
def _opened(directory: int, name: str) -> Iterator[int]:
    descriptor = os.open(name, _DIRECTORY, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
