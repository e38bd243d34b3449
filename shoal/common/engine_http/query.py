"""Parse query values as Docker does: booleans, numbers, filters. Pure.

Filters come as `{"key": {"value": true}}`, from old clients as `{"key": ["value"]}`. A handler
lists the keys that it supports; others are rejected.
"""

import json
from collections.abc import Collection, Mapping

from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer
from shoal.model.formats.user_patterns import TooCostly, patterns_of

_FALSE_VALUES = frozenset({"", "0", "no", "false", "none"})


def flag(text: str | None, *, default: bool = False) -> bool:
    """Parse a boolean: all values are true but "", "0", "no", "false" and "none"."""
    return default if text is None else text.strip().lower() not in _FALSE_VALUES


def number(text: str | None, name: str, default: int) -> int:
    """Parse an integer; return `default` if the query does not have it."""
    if text is None or text == "":
        return default
    found = _integer(text)
    if found is None:
        raise InvalidArgument(f"{name} {text!r} is not an integer", field=name)
    return found


def _integer(text: str) -> int | None:
    found = parse_integer(text.removeprefix("-"))
    return -found if found is not None and text.startswith("-") else found


def invalid_filter(given: str, reason: str = "") -> InvalidArgument:
    """Return Docker's error for a filter (`KEY` or `KEY=VALUE`), plus a reason."""
    message = f"invalid filter '{given}'" + (f": {reason}" if reason else "")
    return InvalidArgument(message, field=f"filters.{given.partition('=')[0]}")


class Filters:
    """The parsed `filters` of a list request."""

    def __init__(self, values: Mapping[str, tuple[str, ...]]) -> None:
        self._values = dict(values)

    def __bool__(self) -> bool:
        return bool(self._values)

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def get(self, key: str) -> tuple[str, ...]:
        """Return all values of a key; () if it was not given."""
        return self._values.get(key, ())

    def with_values(self, key: str, *values: str) -> Filters:
        """Return these filters with additional values for a key."""
        return Filters({**self._values, key: (*self.get(key), *values)})

    def in_lower_case(self, *keys: str) -> Filters:
        """Return these filters with the values of some keys in lower case."""
        lowered = {key: tuple(map(str.lower, self.get(key))) for key in keys if key in self}
        return Filters(self._values | lowered)

    def exact(self, key: str, *candidates: str) -> bool:
        """Whether the filter `key` is unset or equals one of the candidates."""
        return key not in self._values or any(c in self._values[key] for c in candidates)

    def prefix(self, key: str, candidate: str) -> bool:
        """Whether the filter `key` is unset or is a prefix of the candidate."""
        return key not in self._values or any(
            candidate.startswith(v) for v in self._values[key]
        )

    def pattern(self, key: str, *candidates: str) -> bool:
        """Whether the filter `key` is unset or matches a candidate as a regex."""
        if key not in self._values:
            return True
        values = self._values[key]
        if any(value in name for value in values for name in candidates):
            return True
        try:
            return any(map(patterns_of(*values).search, candidates))
        except TooCostly as error:
            raise invalid_filter(f"{key}={', '.join(values)}", str(error)) from error

    def labels(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Whether `labels` match every `name` or `name=value` in the filter `key`."""
        for wanted in self.get(key):
            name, equals, value = wanted.partition("=")
            if name not in labels or (equals and labels[name] != value):
                return False
        return True

    def boolean(self, key: str) -> bool | None:
        """Return the value of a boolean filter; None if it was not given."""
        values = {v.lower() for v in self.get(key)}
        if not values:
            return None
        if values <= {"1", "true", "t"}:
            return True
        if values <= {"0", "false", "f"}:
            return False
        raise invalid_filter(f"{key}={', '.join(self.get(key))}", "true or false is needed")

    def one_of(self, key: str, known: Collection[str]) -> tuple[str, ...]:
        """Return all values of a key; InvalidArgument for one that is not in `known`."""
        for value in self.get(key):
            if value not in known:
                *others, last = sorted(known)
                valid = f"{', '.join(others)} or {last}" if others else last
                raise invalid_filter(f"{key}={value}", f"it must be {valid}")
        return self.get(key)

    def integers(self, key: str) -> tuple[int, ...]:
        """Return all values of a key as integers, or raise InvalidArgument."""
        found = []
        for value in self.get(key):
            integer = _integer(value)
            if integer is None:
                raise invalid_filter(f"{key}={value}", "an integer is needed")
            found.append(integer)
        return tuple(found)


def parse_filters(text: str | None, known: Collection[str]) -> Filters:
    """Parse the `filters` parameter; InvalidArgument for a key that is not in `known`.

    As in Docker, a key without values counts as not given.
    """
    if not text:
        return Filters({})
    try:
        raw = json.loads(text)
    except RecursionError as error:
        raise InvalidArgument(
            "invalid filter: it is nested too deeply", field="filters"
        ) from error
    except ValueError as error:
        raise InvalidArgument(f"invalid filter: {error}", field="filters") from error
    if raw is None:
        return Filters({})
    if not isinstance(raw, dict):
        raise InvalidArgument("invalid filter: an object is needed", field="filters")
    values: dict[str, tuple[str, ...]] = {}
    for key, given in raw.items():
        if key not in known:
            raise invalid_filter(key)
        if given not in (None, [], {}):
            values[key] = _values(key, given)
    return Filters(values)


def _values(key: str, given: object) -> tuple[str, ...]:
    if isinstance(given, dict) and all(isinstance(v, bool) for v in given.values()):
        return tuple(value for value, wanted in given.items() if wanted)
    if isinstance(given, list) and all(isinstance(v, str) for v in given):
        return tuple(given)
    raise invalid_filter(key, "values must be an object of booleans or a list of strings")
