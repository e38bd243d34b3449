"""The fewest changes for an edit, at a provider that has an ID for each record. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from manager.ingress.dns.providers.client import Row, plain
from manager.ingress.dns.zone_edits import Edit


class RecordChanges(NamedTuple):
    """In this order they never leave the set empty. `updates` has the new value by ID."""

    updates: dict[str, str]
    creations: list[str]
    deletions: list[str]


def record_changes(edit: Edit, rows: Iterable[tuple[str, Row]], ttl: int) -> RecordChanges:
    """`rows` are the zone's records with their IDs. Values that the edit does not name stay."""
    own = {
        key: row for key, row in rows if (row.name.lower(), row.kind) == (edit.name, edit.kind)
    }
    values = {key: plain(row.kind, row.value) for key, row in own.items()}
    creations = [value for value in edit.added if value not in values.values()]
    deletions = [key for key, value in values.items() if value in edit.removed]
    if edit.kind == "TXT":
        return RecordChanges({}, creations, deletions)
    updates = dict(zip(deletions, creations, strict=False))
    count = len(updates)
    updates |= {
        key: values[key]
        for key, row in own.items()
        if key not in deletions and row.ttl not in (0, ttl)
    }
    return RecordChanges(updates, creations[count:], deletions[count:])
