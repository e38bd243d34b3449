"""Finds the sources of ADD and COPY as BuildKit does, with `--parents` and `--exclude`.

Unlike in Docker's classic builder, `..` at the root of a tree resolves to the root, and a
pattern may match nothing. The functions block: call them in threads.
"""

import os
import posixpath
import re
from pathlib import Path

from agent.build.builder.sources import files as sources
from agent.build.builder.sources.files import Source
from agent.build.builder.sources.known_files import KnownFiles
from agent.runtime.oci.rootfs import open_inside
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.dockerignore import IgnorePatterns, Matched
from shoal.model.formats.path_patterns import PathPattern

_MAX_DEPTH = 400
_PIVOT = "/./"
_NEGATED_CLASS = re.compile(r"(\\.)|\[!")
_BEFORE_WILDCARD = re.compile(r"(?:[^/*?\[\\]+/)*")


def find_sources(
    root: Path, wanted: str, excludes: IgnorePatterns, known: KnownFiles | None = None
) -> list[Source]:
    """Return the sources that a path or pattern matches, minus the excluded ones.

    Raises:
        NotFound: the path does not exist.
        InvalidArgument: it is neither a file nor a directory.
    """
    found = []
    for path in sources.find_paths(root, _normalized(wanted)):
        selected = None
        if excludes:
            selected = _select(root, path, _Selection(None, excludes))
            names = {path, posixpath.basename(path)}
            if selected is None and any(excludes.is_ignored(excludes.match(n)) for n in names):
                continue
        found.append(sources.find_path(root, path, selected, known))
    return found


def find_with_parents(
    root: Path, wanted: str, excludes: IgnorePatterns, known: KnownFiles | None = None
) -> list[Source]:
    """Return the sources that a path or pattern matches, with their parent directories.

    If the path contains `/./`, only the parents after it are copied.

    Raises:
        NotFound: the path does not exist.
    """
    base, _, below = wanted.partition(_PIVOT) if _PIVOT in wanted else ("", "", wanted)
    pattern = _normalized(below)
    found = []
    for path in sources.find_paths(root, _normalized(base)):
        selected = _select(root, path, _Selection(pattern, excludes))
        if selected:
            found.append(sources.find_path(root, path, selected, known))
    if not found and not sources.is_pattern(wanted):
        raise NotFound(f"stat {wanted}: file does not exist")
    return found


def _normalized(wanted: str) -> str:
    """Normalize a path. In BuildKit's character classes, `!` is a literal."""
    path = posixpath.normpath(f"/{wanted}").lstrip("/")
    return _NEGATED_CLASS.sub(lambda match: match[1] or r"[\!", path)


class _Selection:
    """Selects the paths to copy from a directory: a pattern's matches and all below them."""

    def __init__(self, pattern: str | None, excludes: IgnorePatterns) -> None:
        self.excludes = excludes
        self._pattern = None if not pattern else PathPattern(pattern)
        prefix = _BEFORE_WILDCARD.match(pattern or "")
        self._prefix = prefix[0] if prefix else ""

    def is_included(self, path: str) -> bool:
        return self._pattern is None or self._pattern.matches(path)

    def can_have_matches(self, directory: str) -> bool:
        """Whether a path below a directory may match."""
        inside = f"{directory}/"
        return inside.startswith(self._prefix) or self._prefix.startswith(inside)


def _select(root: Path, path: str, selection: _Selection) -> frozenset[str] | None:
    """Return the selected paths below a directory; None if it is not a directory."""
    try:
        descriptor = open_inside(root, f"/{path}", os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError as error:
        raise NotFound(f"stat {path}: file does not exist") from error
    except OSError:
        return None
    found: set[str] = set()
    try:
        _walk(descriptor, "", selection, selection.is_included(""), (), found)
    finally:
        os.close(descriptor)
    return frozenset(found)


def _walk(
    directory: int,
    path: str,
    selection: _Selection,
    is_included: bool,
    above: Matched,
    found: set[str],
) -> bool:
    """Add the selected paths below an open directory; return whether there are any.

    `is_included` and `above` are the directory's own include and exclude match results.
    """
    count = len(found)
    if path.count("/") > _MAX_DEPTH:
        raise InvalidArgument(f"directories are nested over {_MAX_DEPTH} deep")
    with os.scandir(directory) as entries:
        names = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries]
    for name, is_directory in names:
        inner = posixpath.join(path, name)
        matched = selection.excludes.match(inner, above)
        is_excluded = selection.excludes.is_ignored(matched)
        has_match = is_included or selection.is_included(inner)
        is_selected = has_match and not is_excluded
        if (
            is_directory
            and (has_match or selection.can_have_matches(inner))
            and (not is_excluded or selection.excludes.has_exceptions)
        ):
            flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
            child = os.open(name, flags, dir_fd=directory)
            try:
                is_selected |= _walk(child, inner, selection, has_match, matched, found)
            finally:
                os.close(child)
        if is_selected:
            found.add(inner)
    return len(found) > count
