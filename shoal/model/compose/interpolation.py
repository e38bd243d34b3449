"""Compose variable interpolation: `$NAME`, `${NAME:-default}` and so on. Pure."""

import re
from collections.abc import Mapping
from typing import Any

from shoal.model.compose.key_paths import KeyPath, errors_at

_NAME = "[A-Za-z_][A-Za-z0-9_]*"
_REFERENCE = re.compile(
    rf"\$(?:(?P<dollar>\$)|(?P<bare>{_NAME})|\{{(?:(?P<name>{_NAME})(?P<operator>\}}|:?[-+?]))?)"
)
_BRACE_OR_LINE_END = re.compile(r"[{}\n]")
_MAX_DEPTH, _MAX_CHARACTERS = 32, 16 << 20
_HOW_TO_SET = "set it with `shoal env set`, in the shell or in .env"
_INVALID = "invalid interpolation: write ${NAME} or ${NAME:-default}, or $$ for a dollar sign"


class MissingVariable(ValueError):
    """A required variable has no value. `hint` is the project's own text for that, if any."""

    def __init__(self, name: str, hint: str, how_to_set: str) -> None:
        super().__init__(f"the required variable {name} has no value: {hint or how_to_set}")
        self.hint = hint


class Interpolator:
    """Interpolates a project's strings; `unset` lists variables with no value or default.

    Unless it is `strict`, a required variable may be missing too. `how_to_set` replaces the
    usual advice on one.
    """

    def __init__(self, *, strict: bool = True, how_to_set: str = "") -> None:
        self._is_strict = strict
        self.how_to_set = how_to_set
        self.unset: set[str] = set()
        self._inserted = 0

    def tree(self, value: Any, variables: Mapping[str, str], path: KeyPath = ()) -> Any:
        """Return a copy of a document with its values interpolated. Keys stay as they are."""
        if isinstance(value, dict):
            return {
                key: self.tree(item, variables, (*path, key)) for key, item in value.items()
            }
        if isinstance(value, list):
            return [self.tree(item, variables, (*path, at)) for at, item in enumerate(value)]
        if isinstance(value, str) and "$" in value:
            with errors_at(*path):
                return self.text(value, variables)
        return value

    def text(self, text: str, variables: Mapping[str, str], depth: int = 0) -> str:
        """Interpolate one string.

        Raises:
            ValueError: the syntax is wrong, or a required variable is missing. The message does
                not repeat the text, which may be a password.
        """
        if depth > _MAX_DEPTH:
            raise ValueError(f"variables are nested more than {_MAX_DEPTH} levels deep")
        parts, at = [], 0
        while match := _REFERENCE.search(text, at):
            parts.append(text[at : match.start()])
            at = match.end()
            if match["dollar"]:
                parts.append("$")
            elif match["bare"] or match["operator"] == "}":
                parts.append(self._value(match["bare"] or match["name"], variables))
            elif match["operator"]:
                end = _closing_brace(text, at)
                parts.append(self._choose(match, text[at:end], variables, depth + 1))
                at = end + 1
            else:
                raise ValueError(_INVALID)
        return "".join(parts) + text[at:]

    def _choose(
        self, match: re.Match[str], word: str, variables: Mapping[str, str], depth: int
    ) -> str:
        name, operator = match["name"], match["operator"]
        is_set = bool(variables.get(name)) if operator[0] == ":" else name in variables
        if operator[-1] == "+":
            return self.text(word, variables, depth) if is_set else ""
        if is_set:
            return self._value(name, variables)
        word = self.text(word, variables, depth)
        if operator[-1] == "?" and self._is_strict:
            raise MissingVariable(name, word, self.how_to_set or _HOW_TO_SET)
        return word

    def _value(self, name: str, variables: Mapping[str, str]) -> str:
        if name not in variables:
            self.unset.add(name)
        value = variables.get(name, "")
        self._inserted += len(value)
        if self._inserted > _MAX_CHARACTERS:
            raise ValueError(
                f"variables expand to more than {_MAX_CHARACTERS >> 20} MiB of text"
            )
        return value


def referenced_names(value: object) -> frozenset[str]:
    """Return the variables that a document's values name, also in unused defaults.

    >>> sorted(referenced_names({"$KEY": ["${A:-$B}", "$$C", 1]}))
    ['A', 'B']
    """
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return frozenset().union(*map(referenced_names, items))
    matches = _REFERENCE.finditer(value) if isinstance(value, str) else ()
    return frozenset(filter(None, (match["bare"] or match["name"] for match in matches)))


def _closing_brace(text: str, start: int) -> int:
    """Return the index of the `}` that closes a variable, else the line's last `}`."""
    opened, last = 1, None
    for match in _BRACE_OR_LINE_END.finditer(text, start):
        if match[0] == "\n" or not opened:
            break
        if match[0] == "{":
            opened += 1
        else:
            opened, last = opened - 1, match.start()
    if last is None:
        raise ValueError(_INVALID)
    return last
