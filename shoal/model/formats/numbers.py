"""Parse integers and booleans in text that users and clients send. Pure."""

import re

_BOOLS = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"\d{1,18}", re.ASCII)


def parse_integer(text: str) -> int | None:
    """Parse a non-negative integer of at most 18 digits; None for any other text.

    `int()` would also accept spaces, signs, underscores and digits of other scripts, and fails
    on thousands of digits.

    >>> tuple(map(parse_integer, ("080", "-1", "1_0", "9" * 5000)))
    (80, None, None, None)
    """
    return int(text) if _INTEGER.fullmatch(text) else None


def parse_integer_in_range(text: str, least: int, most: int) -> int | None:
    """Parse an integer from `least` to `most`, both included; None for any other text."""
    number = parse_integer(text)
    return number if number is not None and least <= number <= most else None


def parse_bool(text: str) -> bool | None:
    """Parse a boolean like Go's `ParseBool`, which Docker uses; None for any other text.

    >>> parse_bool("true"), parse_bool("F"), parse_bool("yes")
    (True, False, None)
    """
    return _BOOLS.get(text)
