"""Lists a directory's files, except ignored ones. Never follows symlinks out of it."""

import os
import posixpath
import stat
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from shoal.model.formats.dockerignore import IgnorePatterns, Matched
from shoal.model.formats.path_patterns import PathPattern

_MAX_LINKS = 40
_USABLE = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)


class FileFilter:
    """`.dockerignore` patterns. Results are cached, because a watch lists repeatedly.

    `prefix` is the listed directory's path relative to the patterns' directory.
    """

    def __init__(self, lines: Iterable[str], prefix: Sequence[str] = ()) -> None:
        self._patterns = IgnorePatterns(lines)
        self._prefix = "".join(f"{part}/" for part in prefix)
        matched: Matched = (False,) * len(self._patterns)
        for end in range(len(prefix)):
            matched = self._patterns.match("/".join(prefix[: end + 1]), matched)
        self._results = {"": (matched, self._patterns.is_ignored(matched))}

    @property
    def has_patterns(self) -> bool:
        return bool(self._patterns)

    def ignores(self, path: str) -> bool:
        """Whether a path is ignored; "" is the listed directory itself."""
        return self._result(path)[1]

    def ignores_all_in(self, directory: str) -> bool:
        below = self._prefix + directory
        return self.ignores(directory) and not self._patterns.has_exceptions_below(below)

    def _result(self, path: str) -> tuple[Matched, bool]:
        if path not in self._results:
            result = self._result(path.rpartition("/")[0])
            matched = self._patterns.match(self._prefix + path, result[0])
            if matched != result[0]:
                result = matched, self._patterns.is_ignored(matched)
            self._results[path] = result
        return self._results[path]


def list_files(
    root: Path, filters: Sequence[FileFilter], only: Collection[str] = ()
) -> dict[str, os.stat_result]:
    """Return files, links and directories by relative path, each directory before its content.

    `only` selects paths and patterns, including their symlink targets. Empty selects
    everything.

    Raises:
        OSError: a directory cannot be read.
    """
    filters = [file_filter for file_filter in filters if file_filter.has_patterns]
    selected = _select(root, only) if only else {""}
    on_the_way = {str(above) for path in selected for above in Path(path).parents}
    found: dict[str, os.stat_result] = {}
    ignored: dict[str, os.stat_result] = {}
    prefix = f"{root}/"
    waiting = [(name, "" in selected) for name in _names(root)]
    while waiting:
        path, is_selected = waiting.pop()
        is_selected = is_selected or path in selected
        if not (is_selected or path in on_the_way):
            continue
        ignoring = filters and [each for each in filters if each.ignores(path)]
        if ignoring and any(file_filter.ignores_all_in(path) for file_filter in ignoring):
            continue
        if (status := _status(prefix + path)) is None:
            continue
        if ignoring:
            ignored[path] = status
        else:
            if ignored:
                found |= _take_parents(path, ignored)
            found[path] = status
        if stat.S_ISDIR(status.st_mode):
            waiting += [(f"{path}/{name}", is_selected) for name in _names(prefix + path)]
    return found


def _take_parents(path: str, ignored: dict[str, os.stat_result]) -> dict[str, os.stat_result]:
    """Return the ignored directories that an included path needs, from the top down."""
    parents = []
    while (path := path.rpartition("/")[0]) in ignored:
        parents.append((path, ignored.pop(path)))
    return dict(reversed(parents))


def _names(directory: Path | str) -> list[str]:
    """Return the names in a directory in reverse order."""
    try:
        return sorted(os.listdir(directory), reverse=True)
    except FileNotFoundError, NotADirectoryError:
        return []


def _status(path: str) -> os.stat_result | None:
    """Return `lstat`, or None for a removed file, socket, pipe or device."""
    try:
        status = os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    return status if stat.S_IFMT(status.st_mode) in _USABLE else None


def _select(root: Path, patterns: Iterable[str]) -> set[str]:
    """Return the paths matching `patterns`, following symlinks within `root`."""
    selected, seen = set(), set()
    waiting = [("", pattern, 0) for pattern in patterns]
    while waiting:
        path, rest, links = waiting.pop()
        if (path, rest) in seen or links > _MAX_LINKS:
            continue
        seen.add((path, rest))
        first, _, later = rest.partition("/")
        if path and (root / path).is_symlink():
            selected.add(path)
            target = os.readlink(root / path)
            start = "" if target.startswith("/") else posixpath.dirname(path)
            waiting.append((start, f"{target}/{rest}", links + 1))
        elif not rest:
            selected.add(path)
        elif first in ("", ".", ".."):
            waiting.append((posixpath.dirname(path) if first == ".." else path, later, links))
        else:
            pattern = PathPattern(first)
            names = [n for n in _names(root / path) if n == first or pattern.matches(n)]
            waiting += [(posixpath.join(path, name), later, links) for name in names]
    return selected
