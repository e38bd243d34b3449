"""`.dockerignore` and `--exclude`: patterns for files that are left out. Pure.

Clients apply `.dockerignore` themselves before they send a context. They must send the
Dockerfile and `.dockerignore` all the same, so the builder removes these two if a pattern
matches them.
"""

import posixpath
from collections.abc import Iterable
from itertools import accumulate

from shoal.model.formats.path_patterns import PathPattern

_MAX_PATTERN_LENGTH = 1024
Matched = tuple[bool, ...]
"""For each pattern, whether it matches a path or a directory above it."""


def clean_patterns(lines: Iterable[str]) -> list[str]:
    """Return the patterns of some lines as relative paths: buildx matches no others."""
    found = []
    for line in lines:
        text = line.strip()
        mark = "!" if text.startswith("!") else ""
        pattern = posixpath.normpath(text.removeprefix(mark).strip()).lstrip("/")
        if text and pattern and not text.startswith("#"):
            escape = "\\" if pattern.startswith(("!", "#")) else ""
            found.append(mark + escape + pattern)
    return found


class IgnorePatterns:
    """The patterns of some lines. The last matching one decides; `!` includes a path again."""

    def __init__(self, lines: Iterable[str]) -> None:
        self._patterns: list[tuple[PathPattern, bool]] = []
        for text in clean_patterns(lines):
            is_exception = text.startswith("!")
            if len(text) - is_exception <= _MAX_PATTERN_LENGTH:
                self._patterns.append((PathPattern(text[is_exception:]), is_exception))
        self.has_exceptions = any(is_exception for _, is_exception in self._patterns)

    def __len__(self) -> int:
        return len(self._patterns)

    def match(self, path: str, parent: Matched = ()) -> Matched:
        """Match a path, given the result for its parent directory if it has one."""
        above = parent or (False,) * len(self._patterns)
        return tuple(
            matched or pattern.matches(path)
            for matched, (pattern, _) in zip(above, self._patterns, strict=True)
        )

    def is_ignored(self, matched: Matched) -> bool:
        """Whether a path with this result is left out."""
        found = zip(reversed(matched), reversed(self._patterns), strict=True)
        return next((not is_exception for hit, (_, is_exception) in found if hit), False)

    def has_exceptions_below(self, directory: str) -> bool:
        """Whether a `!` may include something in a directory that is left out."""
        exceptions = (pattern for pattern, is_exception in self._patterns if is_exception)
        return any(pattern.may_match_below(directory) for pattern in exceptions)


def is_ignored(path: str, lines: Iterable[str]) -> bool:
    """Whether the lines of a `.dockerignore` leave a file out."""
    paths = list(accumulate(path.split("/"), "{}/{}".format))
    for text in reversed(clean_patterns(lines)):  # one at a time: all of them may be large
        pattern = IgnorePatterns([text])
        if any(any(pattern.match(each)) for each in paths):
            return not pattern.has_exceptions
    return False
