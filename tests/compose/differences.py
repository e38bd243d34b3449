"""The one list of accepted differences, which is a page of the manual.

A difference is a line `FACT: DOCKER'S VALUE => SHOAL'S VALUE`. Below its reason, the page has a
comment with a regular expression for the whole line:

    <!-- seen in PROJECT: EXPRESSION -->
    <!-- seen in PROJECT and others: EXPRESSION -->

The project must show that difference, so an entry cannot outlive its cause.
"""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[2] / "docs/reference/compose-differences.md"
_ENTRY = re.compile(r"^ *<!-- seen in (\w+)( and others)?: (.*) -->$", re.MULTILINE)


class Listed(NamedTuple):
    project: str
    applies_to_others: bool
    expression: str

    def accepts(self, project: str, difference: str) -> bool:
        applies = self.applies_to_others or project == self.project
        return applies and re.fullmatch(self.expression, difference) is not None


def entries_of(page: str) -> list[Listed]:
    return [Listed(name, bool(others), text) for name, others, text in _ENTRY.findall(page)]


@cache
def listed() -> list[Listed]:
    return entries_of(PAGE.read_text())


def is_listed(project: str, difference: str) -> bool:
    return any(entry.accepts(project, difference) for entry in listed())


def missed(project: str, differences: list[str]) -> list[str]:
    """Return the entries that name this project, but none of its differences."""
    return [
        entry.expression
        for entry in listed()
        if entry.project == project and not any(entry.accepts(project, d) for d in differences)
    ]
