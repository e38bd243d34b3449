"""Shell patterns for paths: sources of ADD and COPY, `--exclude`, `.dockerignore`. Pure.

`*` and `?` match no slash, `**` also matches slashes, and `**/` also matches nothing. `[a-c]`
is a class, `[^a-c]` or `[!a-c]` its negation. A backslash escapes the next character.

All possible matches are tracked at once as a bit set, so no pattern can make the matcher take
exponential time.
"""

from collections.abc import Callable
from functools import lru_cache

_SPECIAL = frozenset("*?[\\")
_Accepts = Callable[[str], bool]


class PathPattern:
    """A compiled path pattern."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._is_plain = not _SPECIAL.intersection(text)
        self._accepts: list[_Accepts] = []
        self._repeated = 0  # tokens that may match any number of characters
        self._optional_directories = 0  # where a `**/` begins
        self._tokens_by_char: dict[str, int] = {}
        self._literals = [""]  # the runs of plain characters
        at = 0
        while at < len(text):
            at = self._read_token(at)
        self._required = max(self._literals, key=len)

    def matches(self, path: str) -> bool:
        """Whether the pattern matches the whole path."""
        if self._is_plain:
            return path == self._text
        return self._required in path and bool(self._follow(path) >> len(self._accepts) & 1)

    def may_match_below(self, directory: str) -> bool:
        """Whether any path below a directory can match."""
        return bool(self._follow(f"{directory}/"))

    def _follow(self, path: str) -> int:
        """Return the bit set of pattern positions reachable with the path."""
        reached = self._skip(1)
        for char in path:
            moving = reached & self._tokens_for(char)
            reached = self._skip((moving & ~self._repeated) << 1 | moving & self._repeated)
            if not reached:
                break
        return reached

    def _read_token(self, at: int) -> int:
        """Read one token and return the position after it."""
        text, char = self._text, self._text[at]
        if text.startswith("**", at):
            if not text.startswith("/", at + 2):
                self._add_repeated(_anything)
                return at + 2
            if not text.endswith("**/", 0, at):  # a repeated `**/` adds nothing
                self._optional_directories |= 1 << len(self._accepts)
                self._add(_nothing)
                self._add_repeated(_anything)
                self._add(_literal("/"))
            return at + 3
        if char == "*":
            self._add_repeated(_no_slash)
            return at + 1
        if char == "?":
            self._add(_no_slash)
            return at + 1
        if char == "[" and (found := _read_class(text, at + 1)) is not None:
            accepts, end = found
            self._add(accepts)
            return end
        if char == "\\" and at + 1 < len(text):
            at += 1
        self._accepts.append(_literal(text[at]))
        self._literals[-1] += text[at]
        return at + 1

    def _add(self, accepts: _Accepts) -> None:
        self._accepts.append(accepts)
        self._literals.append("")

    def _add_repeated(self, accepts: _Accepts) -> None:
        """Add a token that matches any number of characters, merging adjacent ones."""
        count = len(self._accepts)
        if not count or not self._repeated >> (count - 1) & 1:
            self._repeated |= 1 << count
            self._add(accepts)
        elif accepts is _anything:
            self._accepts[-1] = accepts

    def _tokens_for(self, char: str) -> int:
        """Return a bit for each token that accepts the character."""
        if char not in self._tokens_by_char:
            bits = (accepts(char) << at for at, accepts in enumerate(self._accepts))
            self._tokens_by_char[char] = sum(bits)
        return self._tokens_by_char[char]

    def _skip(self, reached: int) -> int:
        """Add the positions after tokens that can match the empty string."""
        while True:
            directories = reached & self._optional_directories
            more = (
                reached | (reached & self._repeated) << 1 | directories << 1 | directories << 3
            )
            if more == reached:
                return reached
            reached = more


def _nothing(char: str) -> bool:
    del char
    return False


def _anything(char: str) -> bool:
    del char
    return True


def _no_slash(char: str) -> bool:
    return char != "/"


@lru_cache(maxsize=256)
def _literal(wanted: str) -> _Accepts:
    return lambda char: char == wanted


def _read_class(text: str, at: int) -> tuple[_Accepts, int] | None:
    """Parse a character class after `[`; return it and its end, or None."""
    is_opposite = text[at : at + 1] in {"^", "!"}
    at += is_opposite
    start = at
    ranges: list[tuple[str, str]] = []
    while at < len(text) and (text[at] != "]" or at == start):
        first, at = _read_char(text, at)
        last = first
        if text.startswith("-", at) and text[at + 1 : at + 2] not in {"", "]"}:
            last, at = _read_char(text, at + 1)
        ranges.append((first, last))
    if at >= len(text):
        return None

    def accepts(char: str) -> bool:
        is_inside = any(first <= char <= last for first, last in ranges)
        return char != "/" and is_inside != is_opposite

    return accepts, at + 1


def _read_char(text: str, at: int) -> tuple[str, int]:
    at += text[at] == "\\" and at + 1 < len(text)
    return text[at], at + 1
