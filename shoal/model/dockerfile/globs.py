r"""Shell patterns for variables: `${name#*/}`, `${name%%.*}`, `${name/a/b}`. Pure.

`*` matches any text, so a pattern is a sequence of parts without `*`. Matching each part at its
earliest position leaves the most room for the next. So the matcher never backtracks, and no
pattern takes exponential time.
"""

import re
from collections.abc import Sequence

from shoal.model.errors import InvalidArgument

_MAX_LENGTH = 2048
_Part = re.Pattern[str]


def without_prefix(value: str, pattern: str, *, longest: bool) -> str:
    """Return the value without its shortest or longest prefix that matches the pattern."""
    end = _match(value, 0, _parts(_tokens(pattern)), longest=longest)
    return value if end is None else value[end:]


def without_suffix(value: str, pattern: str, *, longest: bool) -> str:
    """Return the value without its shortest or longest suffix that matches the pattern."""
    end = _match(value[::-1], 0, _parts(_tokens(pattern)[::-1]), longest=longest)
    return value if end is None else value[: len(value) - end]


def replace_matches(value: str, pattern: str, replacement: str, *, all_matches: bool) -> str:
    """Return the value with the first match, or all matches, replaced."""
    _check_length(value)
    parts, result, at = _parts(_tokens(pattern)), "", 0
    while at < len(value):
        # If the pattern matches at all, it matches at the first occurrence of its first part.
        first = parts[0].search(value, at)
        end = None if first is None else _match(value, first.start(), parts, longest=True)
        if first is None or end is None or end == first.start():
            break
        result += value[at : first.start()] + replacement
        at = end
        if not all_matches:
            break
    return result + value[at:]


def _tokens(pattern: str) -> list[str]:
    """Split a pattern into `*` and one-character regular expressions."""
    if len(pattern) > _MAX_LENGTH:
        raise InvalidArgument(f"a pattern is longer than {_MAX_LENGTH} characters")
    tokens, characters = [], iter(pattern)
    for char in characters:
        if char == "\\":
            tokens.append(re.escape(next(characters, char)))
        else:
            tokens.append({"*": "*", "?": "."}.get(char) or re.escape(char))
    return tokens


def _parts(tokens: Sequence[str]) -> list[_Part]:
    """Split a pattern at each `*` and compile the parts."""
    texts = [""]
    for element in tokens:
        if element == "*":
            texts.append("")
        else:
            texts[-1] += element
    return [re.compile(text, re.DOTALL) for text in texts]


def _match(value: str, start: int, parts: Sequence[_Part], *, longest: bool) -> int | None:
    """Return the end of the shortest or longest match at `start`, or None."""
    _check_length(value)
    found = parts[0].match(value, start)
    for part in parts[1:]:
        if found is None:
            return None
        end = found.end()
        found = part.search(value, end)
    if found is None:
        return None
    if longest and len(parts) > 1:
        for last in range(len(value), found.start(), -1):
            later = parts[-1].match(value, last)
            if later is not None:
                return later.end()
    return found.end()


def _check_length(value: str) -> None:
    if len(value) > _MAX_LENGTH:
        raise InvalidArgument(
            f"a value of more than {_MAX_LENGTH} characters cannot be matched against a pattern"
        )
