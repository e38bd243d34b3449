"""Converts Compose values, which may be strings after interpolation, to their types. Pure.

Each function raises ValueError with a message that describes the expected value.
"""

# ruff: noqa: TRY004 - a value of the wrong type is the mistake of a user, not of a caller

import re
from decimal import Decimal
from typing import Any

from shoal.model.formats.units import (
    go_duration,
    parse_duration,
    parse_long_duration,
    parse_size,
)

_BOOLEANS = {
    **dict.fromkeys(("true", "yes", "y", "on"), True),
    **dict.fromkeys(("false", "no", "n", "off"), False),
}
_INTEGER = re.compile(r"[-+]?[0-9]{1,18}")
_NUMBER = re.compile(r"[-+]?([0-9]{1,18}(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]{1,2})?")
_MODE = re.compile(r"(0o)?[0-7]{1,5}")


def text(value: Any) -> str:
    """Return a scalar as Go prints it."""
    if isinstance(value, dict):
        raise ValueError("must be text, not a mapping: quote text that contains `: `")
    if isinstance(value, list):
        raise ValueError("must be text, not a list")
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        exact = Decimal(repr(value)).normalize()
        if -4 <= exact.adjusted() < 6:
            return f"{exact:f}"
        return f"{exact.scaleb(-exact.adjusted()):f}e{exact.adjusted():+03}"
    return "" if value is None else str(value)


def boolean(value: Any) -> bool:
    found = _BOOLEANS.get(str(value).lower())
    if found is None:
        raise ValueError(f"must be true or false, not {value!r}")
    return found


def integer(value: Any) -> int:
    digits = str(value).removesuffix(".0")
    if not _INTEGER.fullmatch(digits):
        raise ValueError(f"must be a whole number, not {value!r}")
    return int(digits)


def number(value: Any) -> float:
    if not _NUMBER.fullmatch(str(value)):
        raise ValueError(f"must be a number such as 0.5, not {value!r}")
    return float(value)


def size(value: Any) -> str:
    """Return a size in bytes, as a string; -1 means no limit."""
    try:
        return "-1" if str(value) == "-1" else str(parse_size(str(value)))
    except ValueError as error:
        raise ValueError(f"must be a size such as 512m or 1.5g, not {value!r}") from error


def duration(value: Any) -> str:
    """Return a duration as Go prints it. Unlike Go, Compose also reads days and weeks."""
    return go_duration(parse_long_duration(text(value)) / 1e9)


def microseconds(value: Any) -> int:
    """Read a number of microseconds, or a duration."""
    return (
        integer(value) if _NUMBER.fullmatch(str(value)) else parse_duration(text(value)) // 1000
    )


def file_mode(value: Any) -> int:
    """Parse a file mode: a string is read as octal, and an integer is used as is."""
    if isinstance(value, str) and _MODE.fullmatch(value):
        return int(value, 8)
    if type(value) is not int or value < 0:
        raise ValueError(f"must be an octal mode such as 0440, not {value!r}")
    return value


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def texts(value: Any) -> list[str]:
    """Parse a string or a list of strings, dropping empty ones (unset variables)."""
    return [item for item in map(text, as_list(value)) if item]


def variables(value: Any) -> dict[str, str | None]:
    """Read a mapping or a list of `NAME=value`. A name alone has the value None."""
    if not isinstance(value, dict | list):
        raise ValueError("must be a mapping, or a list of NAME=value")
    if isinstance(value, list):
        pairs = (entry.partition("=") for entry in texts(value))
        return {name: rest if equals else None for name, equals, rest in pairs}
    for name, each in value.items():
        if isinstance(each, dict | list):
            raise ValueError(f"the value of {name} must be text: put it in quotes")
    return {name: None if item is None else text(item) for name, item in value.items()}


def labels(value: Any) -> dict[str, str]:
    """Read a mapping or a list of `name=value`. A name alone has an empty value."""
    return {name: item or "" for name, item in variables(value).items()}
