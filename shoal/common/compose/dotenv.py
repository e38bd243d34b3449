"""Parses `.env`, `env_file` and `label_file` in Compose's dialect. Pure.

Errors name the line but never repeat it: these files hold passwords.
"""

import re
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping

from shoal.model.compose.interpolation import Interpolator
from shoal.model.errors import InvalidArgument

_SKIPPED = re.compile(r"(?:\s|#.*)*+")
_KEY = re.compile(r"(?:export[^\S\n]+)?([\w.\[\]-]++)[^\S\n]*+(?:([=:])[^\S\n]*|\n|\Z)")
_VALUE = re.compile(r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|(?!["'])[^\n]*""", re.DOTALL)
_ESCAPE = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)
_ESCAPED = {**dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)), "$": "$$"}


def parse_dotenv(
    text: str,
    file: str,
    interpolator: Interpolator,
    variables: Mapping[str, str],
    earlier: Mapping[str, str],
) -> dict[str, str]:
    """Parse a file and merge its values over those of `earlier` files.

    In references, `variables` take precedence over the files' own values.

    Raises:
        InvalidArgument: with the line.
    """
    found = dict(earlier)
    visible = ChainMap(dict(variables), found)
    for name, value in _entries(text, file, lambda raw: interpolator.text(raw, visible)):
        if value is not None:
            found[name] = value
        elif name in variables:
            found[name] = variables[name]
    return found


def dotenv_templates(text: str, file: str) -> dict[str, str | None]:
    r"""Return a file's values before interpolation; None for a name without a value.

    >>> dotenv_templates("A='$B'\nC=$B\nD", ".env")
    {'A': '$$B', 'C': '$B', 'D': None}
    """
    return dict(_entries(text, file, str))


def _entries(
    text: str, file: str, expand: Callable[[str], str]
) -> Iterator[tuple[str, str | None]]:
    text, at = text.replace("\r\n", "\n"), 0
    try:
        while skipped := _SKIPPED.match(text, at):
            at = skipped.end()
            if at >= len(text):
                break
            name, value, at = _entry(text, at, expand)
            yield name, value
    except ValueError as error:
        line = text.count("\n", 0, at) + 1
        raise InvalidArgument(f"{file}, line {line}: {error}") from error


def parse_raw(text: str, file: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Read `format: raw`: as with `docker run --env-file`, quotes and `$` are plain text."""
    found = {}
    for number, line in enumerate(text.split("\n"), 1):
        name, equals, value = line.removesuffix("\r").lstrip().partition("=")
        if name.startswith("#") or not name + equals:
            continue
        if name.split() != [name]:
            raise InvalidArgument(f"{file}, line {number}: write NAME=value, without spaces")
        if equals or name in variables:
            found[name] = value if equals else variables[name]
    return found


def _entry(text: str, at: int, expand: Callable[[str], str]) -> tuple[str, str | None, int]:
    """Parse one entry; return its name, its value if any, and its end position."""
    key = _KEY.match(text, at)
    if key is None:
        raise ValueError("write NAME=value, with only letters, digits and _ . - in the name")
    if not key[2]:
        return key[1], None, key.end()
    written = _VALUE.match(text, key.end())
    if written is None:
        raise ValueError(f"the value of {key[1]} has no closing quote")
    if written[0].startswith("'"):
        value = expand(written[0][1:-1].replace("\\'", "'").replace("$", "$$"))
    elif written[0].startswith('"'):
        value = expand(_ESCAPE.sub(_unescape, written[0][1:-1]))
    else:
        value = expand(written[0].partition(" #")[0].rstrip())
    return key[1], value, written.end()


def _unescape(match: re.Match[str]) -> str:
    return chr(int(match[1], 8)) if len(match[1]) > 1 else _ESCAPED.get(match[1], match[0])
