"""Chooses the progress lines of a log, in which nothing can be redrawn. Pure.

Each state of an object, its result and any unusual detail are printed at once. A routine change
is held back, since it is usually over within a second. The caller prints the `summary` of what
is still held every few seconds, so no wait is silent.
"""

import re
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from shoal.cli.apps.progress.display_text import subject
from shoal.model.api.apps.deploys import Progress
from shoal.model.formats.wording import first_names
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

_NAMED = 5
_SIZE = r"[\d.]+ ?[kMG]?i?B\b"
_COUNTS = re.compile(rf"^\d+/\d+|({_SIZE}|\d+) of ({_SIZE}|\d+)|{_SIZE}")
_USUAL_STEPS = {"", *(f", {s.api_name}" for s in TaskState if s <= TaskState.RUNNING)}

_Key = tuple[str, str]


class PlainLines:
    """Remembers what a log has said about each object."""

    def __init__(self) -> None:
        self._rows: dict[_Key, Progress] = {}
        self._details: dict[_Key, set[str]] = {}  # printed in the row's state, without counts
        self._held: dict[_Key, Progress] = {}
        self._summary: list[str] = []

    @property
    def holds_rows(self) -> bool:
        return bool(self._held)

    def add(self, row: Progress) -> str:
        """Return the line to print now, or ""."""
        key = row.kind, row.name
        before, self._rows[key] = self._rows.get(key), row
        if before == row:
            return ""
        is_new_state = before is None or before.state != row.state
        if is_new_state:
            self._details[key] = set()
        detail = _without_counts(row)
        is_routine = not is_new_state and detail in (*self._details[key], *_USUAL_STEPS)
        if not (row.done or row.failed) and (is_routine or _waits_for_its_turn(row)):
            self._held[key] = row
            return ""
        self._held.pop(key, None)
        self._details[key].add(detail)
        return _line([row])

    def discard(self, kind: str, name: str) -> None:
        self._rows.pop((kind, name), None)
        self._held.pop((kind, name), None)

    def summary(self) -> list[str]:
        """Return the held rows, equal ones in one line, except the last summary's lines."""
        groups = defaultdict[Progress, list[Progress]](list)
        for row in self._held.values():
            if (row.state, row.detail) != ("Waiting", ""):  # the rollout has not reached it
                groups[replace(row, name="")].append(row)
        before, self._summary = self._summary, [_line(rows) for rows in groups.values()]
        return [line for line in self._summary if line not in before]


def _without_counts(row: Progress) -> str:
    return _COUNTS.sub("", row.detail)


def _waits_for_its_turn(row: Progress) -> bool:
    is_in_line = not row.detail or parse_cause(row.detail).kind is Why.STEP_WAITS
    return (row.kind, row.state) == ("service", "Waiting") and is_in_line


def _line(rows: Sequence[Progress]) -> str:
    row = rows[0]
    if len(rows) > 1:
        kind = f"{row.kind}s" if row.kind == "service" else row.kind
        row = replace(row, kind=kind, name=first_names([part.name for part in rows], _NAMED))
    return f" {subject(row)}  {row.state}  {row.detail}"
