"""A value in a Compose document, with its path and typed access to it. Pure.

Errors are collected, not raised, so that users see all of them at once. Invariant:
`refuse_unknown_keys` rejects every key that no code has read, so none is silently ignored.
"""

import re
from collections.abc import Callable, Mapping
from decimal import Decimal

import msgspec

from shoal.model.apps.warnings import Notice
from shoal.model.formats.units import parse_duration, parse_size
from shoal.model.formats.wording import did_you_mean
from shoal.model.shoal_labels import cron_job_hint

MAX_REFUSALS = 100
_MAX_SHOWN = 80
_MAX_REPEATS = 3
_OWN_PREFIX = "x-shoal"
_INTEGER = re.compile(r"[-+]?\d{1,18}", re.ASCII)
_DECIMAL = re.compile(r"(\d{1,9}(\.\d*)?|\.\d+)(e-?\d{1,2})?", re.ASCII)
BOOLEANS = {
    **dict.fromkeys(("true", "yes", "on", "y"), True),
    **dict.fromkeys(("false", "no", "off", "n"), False),
}


class Findings(msgspec.Struct):
    """Errors and notices, each starting with a path. The dicts are ordered sets."""

    refusals: dict[str, None] = {}
    notices: dict[Notice, None] = {}

    def merged_notices(self) -> tuple[str, ...]:
        """Return the notices, merging frequent repeats into one with a count."""
        paths: dict[str, list[str]] = {}
        for sentence, path in self.notices:
            paths.setdefault(sentence, []).append(path)
        merged = []
        for notice in self.notices:
            same = paths[notice.sentence]
            if len(same) <= _MAX_REPEATS:
                merged.append(str(notice))
            elif notice.place == same[0]:
                merged.append(f"{same[0]} and {len(same) - 1} more: {notice.sentence}")
        return tuple(merged)


class TooManyRefusals(Exception):
    """Aborts the conversion of a document with too many errors."""


class Element:
    """A value in a Compose document.

    Accessors return an empty result if it is missing or invalid.
    """

    def __init__(self, value: object, path: str, findings: Findings) -> None:
        self.value = value
        self.path = path
        self._findings = findings
        self._children: dict[str, Element] = {}
        self._items: list[Element] = []
        self._is_settled = False

    @property
    def is_given(self) -> bool:
        return self.value is not None

    def __getitem__(self, key: str) -> Element:
        if key not in self._children:
            path = f"{self.path}.{_shown(key)}".removeprefix(".")
            self._children[key] = Element(self._mapping().get(key), path, self._findings)
        return self._children[key]

    def entries(self) -> dict[str, Element]:
        """Return the values of a mapping with user-defined keys."""
        return {key: self[key] for key in self._mapping()}

    def items(self) -> list[Element]:
        """Return the values of a list."""
        if not isinstance(self.value, list | tuple):
            self._refuse_type("a list")
        elif not self._items:
            self._items = [
                Element(value, f"{self.path}[{position}]", self._findings)
                for position, value in enumerate(self.value)
            ]
        return self._items

    def text(self) -> str:
        if isinstance(self.value, bool):
            return str(self.value).lower()
        if isinstance(self.value, str | int | float):
            return str(self.value)
        self._refuse_type("a single value")
        return ""

    def required_text(self, what: str) -> str:
        if self.value in (None, ""):
            self.refuse(f"is missing: specify {what}")
        return self.text()

    def texts(self) -> tuple[str, ...]:
        """Return a list of strings; a single string counts as a list of one."""
        if isinstance(self.value, str):
            return (self.value,) if self.value else ()
        return tuple(item.text() for item in self.items())

    def text_map(self) -> dict[str, str]:
        return {key: value.text() for key, value in sorted(self.entries().items())}

    def choice(self, *known: str) -> str:
        word = self.text().lower()
        if word and word not in known:
            self._refuse_type(" or ".join(known))
            return ""
        return word

    def flag(self) -> bool:
        word = self.text().lower()
        if word and word not in BOOLEANS:
            self._refuse_type("true or false")
        return BOOLEANS.get(word, False)

    def integer(self) -> int | None:
        return self._number(_parse_integer, "a whole number")

    def size(self) -> int | None:
        """Parse a size in bytes; -1 means no limit."""
        return -1 if self.text() == "-1" else self._number(parse_size, "a size such as 512m")

    def duration(self) -> int | None:
        """Parse a duration in nanoseconds."""
        return self._number(parse_duration, "a duration with a unit, such as 30s or 1m30s")

    def billionths(self) -> int | None:
        return self._number(_parse_billionths, "a number such as 0.5")

    def file_mode(self) -> int | None:
        """Return a file mode. A string is octal; YAML has already converted a number."""
        if isinstance(self.value, str):
            return self._number(lambda text: int(text, 8), "a file mode such as 0440")
        return self.integer()

    def refuse(self, sentence: str) -> None:
        """Record an error: why this cannot be deployed, and what to do instead."""
        self._findings.refusals[f"{self.path}: {sentence}"] = None
        if len(self._findings.refusals) >= MAX_REFUSALS:
            raise TooManyRefusals

    def refuse_if_set(self, sentence: str) -> None:
        if self.value:
            self.refuse(sentence)

    def notice(self, sentence: str) -> None:
        """Record a difference from Docker Compose."""
        self._findings.notices[Notice(sentence, self.path)] = None

    def settle(self) -> None:
        """Exempt this element from the check for unknown keys."""
        self._is_settled = True

    def refuse_unknown_keys(self) -> None:
        """Reject unread keys in every mapping that was accessed."""
        if self._is_settled:
            return
        for key in self._mapping() if self._children else ():
            is_extension = key.startswith("x-") and not key.lower().startswith(_OWN_PREFIX)
            if key not in self._children and not is_extension:
                path = f"{self.path}.{_shown(key)}".removeprefix(".")
                Element(None, path, self._findings).refuse(f"unknown key: {self._hint(key)}")
        for child in (*self._children.values(), *self._items):
            child.refuse_unknown_keys()

    def _hint(self, key: str) -> str:
        """Return how to correct an unknown key."""
        name, colon, _ = key.partition(":")
        if colon and name in self._children:  # YAML reads `{max:8}` as one key
            return "add a space after the colon"
        if hint := cron_job_hint(key):
            return hint
        if not key.lower().startswith(_OWN_PREFIX):
            return did_you_mean(key, self._children) or "remove it, or check its indentation"
        own = sorted(known for known in self._children if known.startswith(_OWN_PREFIX))
        if not own:
            return "Shoal's keys belong directly under a service"
        # With their common prefix, all of them would be close.
        start = len(f"{_OWN_PREFIX}-")
        close = did_you_mean(key[start:], (known[start:] for known in own), f"{_OWN_PREFIX}-")
        return close or f"Shoal's keys are {', '.join(own)}"

    def _mapping(self) -> Mapping[str, object]:
        if isinstance(self.value, Mapping):
            return self.value
        self._refuse_type("a mapping")
        return {}

    def _number(self, parse: Callable[[str], int], expected: str) -> int | None:
        text = self.text().strip()
        try:
            return parse(text) if text else None
        except ValueError:
            self._refuse_type(expected)
            return None

    def _refuse_type(self, expected: str) -> None:
        if isinstance(self.value, Mapping):
            self.refuse(f"expected {expected}, not a mapping")
        elif isinstance(self.value, list | tuple):
            self.refuse(f"expected {expected}, not a list")
        elif self.is_given:
            self.refuse(f"give {expected}, not {self.text()[:_MAX_SHOWN]!r}")


def _shown(key: str) -> str:
    return key[:_MAX_SHOWN] if key.isprintable() else ascii(key[:_MAX_SHOWN])


def _parse_integer(text: str) -> int:
    if not _INTEGER.fullmatch(text):
        raise ValueError(text)
    return int(text)


def _parse_billionths(text: str) -> int:
    if not _DECIMAL.fullmatch(text):
        raise ValueError(text)
    return round(Decimal(text).scaleb(9))
