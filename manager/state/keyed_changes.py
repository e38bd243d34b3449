"""The changes that create, replace and delete a keyed record. Pure.

`put`, `edit` and `delete` conflict if the record changes after the view showed it. To conflict
with any change since an earlier read, as across an await, `Update` the record that was read.
"""

from datetime import datetime
from typing import Any

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.changes import Change, Create, Delete, Update
from shoal.model.objects import KeyedObject


def insert(record: KeyedObject) -> Change:
    """Return the change that creates a record, and conflicts if one with its id exists."""
    return Create(record)


def put(view: View, record: KeyedObject) -> Change:
    """Return the change that creates a record, or replaces the one with its id."""
    before = view.keyed(type(record), record.id.partition("/")[2])
    return Create(record) if before is None else Update(replace(record, guard=before.guard))


def edit(
    view: View, kind: type[KeyedObject], name: str, now: datetime | None, /, **fields: Any
) -> tuple[Change, ...]:
    """Return the change that gives a record these fields; none if it has them already.

    A missing record is created. `now` becomes its `updated_at`, and the `created_at` of a new
    one. Pass None if the kind has no timestamps, or gives them another meaning.
    """
    if (before := view.keyed(kind, name)) is None:
        times: dict[str, Any] = {"created_at": now, "updated_at": now} if now else {}
        return (Create(kind(id=kind.id_for(name), **times | fields)),)
    if (after := replace(before, **fields)) == before:
        return ()
    return (Update(replace(after, updated_at=now) if now else after),)


def delete(view: View, kind: type[KeyedObject], name: str) -> tuple[Change, ...]:
    """Return the change that deletes a record; none if it does not exist."""
    record = view.keyed(kind, name)
    return () if record is None else (Delete(record),)
