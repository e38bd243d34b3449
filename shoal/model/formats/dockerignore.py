"""`.dockerignore` and `--exclude`: patterns for ignored files. Pure.

Clients apply `.dockerignore` before they send a context. They always send the Dockerfile and
`.dockerignore`, so the builder removes these two if a pattern matches them.
"""

import posixpath
from collections.abc import Iterable
from itertools import accumulate

from shoal.model.formats.path_patterns import PathPattern

_MAX_PATTERN_LENGTH = 1024
Matched = tuple[bool, ...]
"""For each pattern, whether it matches a path or one of its parents."""


def clean_patterns(lines: Iterable[str]) -> list[str]:
    """Normalize lines to relative path patterns, the only kind buildx matches."""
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
    """A list of ignore patterns. The last match wins; `!` re-includes a path."""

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
        """Whether a path with this match result is ignored."""
        found = zip(reversed(matched), reversed(self._patterns), strict=True)
        return next((not is_exception for hit, (_, is_exception) in found if hit), False)

    def has_exceptions_below(self, directory: str) -> bool:
        """Whether a `!` pattern may re-include something in an ignored directory."""
        exceptions = (pattern for pattern, is_exception in self._patterns if is_exception)
        return any(pattern.may_match_below(directory) for pattern in exceptions)


def is_ignored(path: str, lines: Iterable[str]) -> bool:
    """Whether the lines of a `.dockerignore` exclude a file."""
    paths = list(accumulate(path.split("/"), "{}/{}".format))
    for text in reversed(clean_patterns(lines)):  # one at a time: the whole list may be large
        pattern = IgnorePatterns([text])
        if any(any(pattern.match(prefix)) for prefix in paths):
            return not pattern.has_exceptions
    return False
