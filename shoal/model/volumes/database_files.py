"""Recognizes databases, whose files are only consistent as a set. Pure."""

from collections.abc import Collection, Iterator
from posixpath import basename, dirname, join

from shoal.model.programs.catalogue import PROGRAMS

_FILES = [program.files for program in PROGRAMS]
_MARKERS = [names.split() for files in _FILES for names in files.markers]
_WEAK_MARKERS = [names.split() for files in _FILES for names in files.weak_markers]
_SUFFIXES = tuple(suffix for files in _FILES for suffix in files.suffixes)
SINGLE_FILE_SUFFIXES = tuple(suffix for files in _FILES for suffix in files.single_suffixes)
"""The usual endings of a database that is one file."""
MARKER_NAMES = frozenset(name for names in (*_MARKERS, *_WEAK_MARKERS) for name in names)
_JOURNALS = tuple(suffix for files in _FILES for suffix in files.journals)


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
    """Finds the databases in a set of paths, identified by directory or main file.

    `is_cautious` also goes by weaker signs. That is for files that Git does not track, which
    are more likely to be data.
    """

    def __init__(self, paths: Collection[str], *, is_cautious: bool = False) -> None:
        markers = [*_MARKERS, *_WEAK_MARKERS] if is_cautious else _MARKERS
        marked = {dirname(path) for path in paths if basename(path) in MARKER_NAMES}
        self._directories = {
            directory
            for directory in marked
            if any(all(join(directory, n) in paths for n in names) for names in markers)
        }
        self._files = {main for path in paths if (main := main_file(path)) != path}
        self._suffixes = _SUFFIXES if is_cautious else ()

    def owns(self, path: str) -> bool:
        """Whether a path belongs to a database, or is named like a single-file database."""
        return self.containing(path) is not None or main_file(path).endswith(
            SINGLE_FILE_SUFFIXES
        )

    def containing(self, path: str) -> str | None:
        """Return the outermost database that a path belongs to."""
        if self._directories:
            parts = path.split("/")
            for length in range(len(parts) + 1):
                if (parent := "/".join(parts[:length])) in self._directories:
                    return parent
        if path.endswith(self._suffixes):
            return path
        return main if self._files and (main := main_file(path)) in self._files else None
