"""Recognizes databases, whose files are only consistent as a set. Pure."""

from collections.abc import Collection, Iterator

from agent.volumes.seeding.entries import child_of, parent_of, with_parents

_MARKERS = (
    ("PG_VERSION",),
    ("ibdata1",),  # MySQL and MariaDB
    ("mysql.ibd",),
    ("aria_log_control",),
    ("WiredTiger",),  # MongoDB
    ("appendonly.aof.manifest",),  # Redis
    ("CURRENT", "LOCK"),  # LevelDB and RocksDB
    ("data.mdb",),  # LMDB
    ("KEYREGISTRY",),  # Badger
    ("node.lock",),  # Elasticsearch and OpenSearch
    ("meta.properties",),  # Kafka
    (".minio.sys",),
)
MARKER_NAMES = frozenset(name for names in _MARKERS for name in names)
_JOURNALS = ("-wal", "-shm", "-journal", ".wal")  # SQLite and DuckDB


def main_file(path: str) -> str:
    """Return the database file of a journal; any other path is returned unchanged."""
    for suffix in _JOURNALS:
        if path.endswith(suffix) and not f"/{path}".endswith(f"/{suffix}"):
            return path.removesuffix(suffix)
    return path


def with_journals(path: str) -> Iterator[str]:
    """Yield a SQLite or DuckDB file's path and its possible journal paths."""
    main = main_file(path)
    yield main
    yield from (main + suffix for suffix in _JOURNALS)


class Databases:
    """Finds the databases in a set of paths, identified by directory or main file."""

    def __init__(self, paths: Collection[str]) -> None:
        marked = {parent_of(path) for path in paths if path.rpartition("/")[2] in MARKER_NAMES}
        self._directories = {
            directory
            for directory in marked
            if any(all(child_of(directory, n) in paths for n in names) for names in _MARKERS)
        }
        self._files = {main for path in paths if (main := main_file(path)) != path}

    def containing(self, path: str) -> str | None:
        """Return the outermost database that a path belongs to."""
        if self._directories:
            around = [parent for parent in with_parents(path) if parent in self._directories]
            if around:
                return around[-1]
        return main if self._files and (main := main_file(path)) in self._files else None
