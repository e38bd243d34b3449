"""Lists what a copy has written in a temporary file, so that memory stays flat. Blocking."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
lazy import sqlite3

from shoal.model.errors import FailedPrecondition

_SCHEMA = """
PRAGMA cache_size = -256;
PRAGMA journal_mode = OFF;
CREATE TABLE files (identity TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE directories (path BLOB, mode INTEGER, mtime REAL);
"""
_BATCH = 128
_INSERT_BATCH = "INSERT OR IGNORE INTO files VALUES " + ",".join(["(?)"] * _BATCH)  # noqa: S608 - constant


class WrittenFiles:
    """The files of one copy by device and inode, and the directories that it has created."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._latest: set[str] = set()  # SQLite inserts a batch in half the time

    def add_file(self, file: os.stat_result) -> None:
        self._latest.add(_identity(file))
        if len(self._latest) >= _BATCH:
            self._database.execute(_INSERT_BATCH, [*self._latest])
            self._latest.clear()

    def has_file(self, file: os.stat_result) -> bool:
        if (identity := _identity(file)) in self._latest:
            return True
        query = "SELECT 1 FROM files WHERE identity = ?"
        return self._database.execute(query, (identity,)).fetchone() is not None

    def add_directory(self, parts: list[str], mode: int, mtime: float) -> None:
        row = os.fsencode("/".join(parts)), mode, float(mtime)
        self._database.execute("INSERT INTO directories VALUES (?, ?, ?)", row)

    def directories(self) -> Iterator[tuple[list[str], int, float]]:
        """Yield the arguments of `add_directory`, the last directory first."""
        query = "SELECT * FROM directories ORDER BY rowid DESC"
        for path, mode, mtime in self._database.execute(query):
            yield os.fsdecode(path).split("/"), mode, mtime


def _identity(file: os.stat_result) -> str:
    return f"{file.st_dev:x}:{file.st_ino:016x}"


@contextmanager
def written_files() -> Iterator[WrittenFiles]:
    """SQLite creates its file only for a large copy, and deletes it at once."""
    try:
        with closing(sqlite3.connect("")) as database:
            database.executescript(_SCHEMA)
            yield WrittenFiles(database)
    except sqlite3.Error as error:
        raise FailedPrecondition(
            f"cannot write the list of copied files: {error}. Set TMPDIR to a directory with"
            " free space"
        ) from error
