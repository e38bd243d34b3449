"""Changes of keyed records. Pure."""

from msgspec.structs import replace

from manager.view import View
from shoal.model.changes import Change, Create, Update
from shoal.model.objects import KeyedObject


def put(view: View, record: KeyedObject) -> Change:
    """Return the change that creates a record, or replaces the one with its id."""
    before = view.keyed(type(record), record.id.partition("/")[2])
    return Create(record) if before is None else Update(replace(record, guard=before.guard))
