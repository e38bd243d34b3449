"""Regular expressions that users give in filters and log options. Pure.

RE2 is used where possible: it has Go's syntax, like Docker, and runs in linear time. Other
patterns, such as `^(?!SECRET)`, need backtracking, which can take years. `regex` matches those,
because unlike Python's `re` it has a timeout.
"""

import math
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

_MAX_LINEAR_SIZE = 4096
_MAX_INSTRUCTIONS = 5000
_MAX_BYTES = 256 << 10
_MAX_SIZE = 64 << 10
_MATCH_SECONDS = 0.05
_SPECIAL = frozenset("\\.+*?()|[]{}^$")
_UNICODE_CLASS_SIZE = 200
_TOKEN = re.compile(
    r"\\.|\[\^?+\]?+(?:\\.|[^\]\\])*+\]|\{([0-9]{1,9})(?:,[0-9]*+)?\}|.", re.DOTALL
)
_HIDING_SYNTAX = re.compile(r"\(\?(?:#|[a-zA-Z0-9]*?[xV])|\[:")
"""Comments, verbose mode and nested classes, which `_TOKEN` does not understand."""
_DIGITS = re.compile(r"[0-9]+")
_COUNT = re.compile(r"[{,]([0-9]{1,4})(?=,?\})")


class TooCostly(ValueError):
    """The patterns are too large, or a match took too long."""

    def __init__(self) -> None:
        super().__init__("it takes too long to match: use a shorter pattern, in Go's syntax")


class Patterns:
    """A set of patterns, any of which may match. Invalid patterns match nothing.

    Raises:
        TooCostly: their combined size is too large.
    """

    def __init__(self, patterns: Iterable[str]) -> None:
        given = set(patterns)
        self._plain = {pattern for pattern in given if _SPECIAL.isdisjoint(pattern)}
        self._linear: list[Any] = []
        self._backtracking: list[Any] = []
        self.are_valid = True
        others = sorted(given - self._plain)
        if sum(map(len, others)) > _MAX_SIZE:
            raise TooCostly
        size_left, instructions_left, unrolled = _MAX_LINEAR_SIZE, _MAX_INSTRUCTIONS, 0
        for pattern in others:
            size_left -= _linear_size(pattern)
            compiled = (
                _compile_linear(pattern) if min(size_left, instructions_left) > 0 else None
            )
            if compiled is not None:
                self._linear.append(compiled)
                instructions_left -= compiled.programsize
            elif (unrolled := unrolled + _unrolled_size(pattern)) > _MAX_SIZE:
                raise TooCostly
            elif (compiled := _compile_backtracking(pattern)) is not None:
                self._backtracking.append(compiled)
            else:
                self.are_valid = False

    def search(self, text: str) -> bool:
        """Whether a pattern matches somewhere in a text.

        Raises:
            TooCostly: backtracking took over 50 ms of processor time.
        """
        if any(pattern in text for pattern in self._plain):
            return True
        if any(pattern.search(text.encode(errors="replace")) for pattern in self._linear):
            return True
        timeout = _MATCH_SECONDS / max(1, min(len(self._backtracking), 10))
        try:
            return any(pattern.search(text, timeout=timeout) for pattern in self._backtracking)
        except TimeoutError as error:
            raise TooCostly from error


@lru_cache(maxsize=16)
def patterns_of(*patterns: str) -> Patterns:
    return Patterns(patterns)


def _linear_size(pattern: str) -> int:
    """Estimate RE2's cost: it expands counts and Unicode classes before checking size."""
    classes = pattern.lower().count("\\p") * _UNICODE_CLASS_SIZE
    return len(pattern) + classes + sum(map(int, _COUNT.findall(pattern)))


def _unrolled_size(pattern: str) -> int:
    """Estimate the size in `regex`, which unrolls required repetitions."""
    if _HIDING_SYNTAX.search(pattern):  # assume that each repetition contains all others
        counts = (
            10 ** min(len(digits), 9) for digits in _DIGITS.findall(pattern.partition("{")[2])
        )
        return len(pattern) * int(math.prod(counts)) << min(pattern.count("+"), 64)
    outer: list[int] = []  # the size before each open group
    size = last = 0
    for token in _TOKEN.finditer(pattern):
        if token[0] == "(":
            outer.append(size)
        elif token[0] == ")" and outer:
            last = size - outer.pop()
        elif token[0] == "+" or token[1]:
            size += last * int(token[1] or 1)
        else:
            size, last = size + 1, 1
        if size > _MAX_SIZE:
            break
    return size


def _compile_linear(pattern: str) -> Any:
    """Compile with RE2; None if the syntax is unsupported or the pattern too large."""
    import re2

    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, _MAX_BYTES
    try:
        return re2.compile(pattern.encode(errors="replace"), options)
    except re2.error:
        return None
    finally:
        re2.purge()  # its own cache would keep 128 of them


def _compile_backtracking(pattern: str) -> Any:
    """Compile with `regex`; None for an invalid pattern."""
    import regex

    try:
        return regex.compile(pattern, cache_pattern=False)
    except regex.error, OverflowError, RecursionError:
        return None
