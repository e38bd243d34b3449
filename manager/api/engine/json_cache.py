"""Caches the JSON of objects in lists, so that frequent list requests are cheap.

Dashboards, and clients waiting for an update, poll the same lists. An entry is valid until its
object changes. JSON that is too large, or exceeds the cache limit, is encoded per request.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from manager.api.engine.wire.envelope import Json
from manager.store.memory import Memory
from shoal.model.changes import Event
from shoal.model.objects import Config, Node, Secret, Service, Task

CACHE_BYTES = 4 << 20
MAX_ITEM_BYTES = 32 << 10


class _Entry(msgspec.Struct, frozen=True, gc=False):
    """An object's cached JSON, with the object and context it was encoded from."""

    item: object
    context: object
    encoded: bytes


class JSONCache[T: (Node, Service, Task, Secret, Config), B]:
    """Caches the JSON of one object type for list responses.

    Args:
        memory: reports changed objects.
        to_json: converts an object and its context to JSON. The context holds related data,
            such as the leader or task count; a cached entry is used only if it is unchanged.
        limit: how many bytes all entries may take.
    """

    def __init__(
        self, memory: Memory, to_json: Callable[[T, B], Json], limit: int = CACHE_BYTES
    ) -> None:
        self._memory = memory
        self._to_json: Callable[[T, B], Json] = to_json
        self._bytes_left = limit
        self._entries: dict[str, _Entry] = {}
        memory.listen(self._on_events)

    def encoded(self, items: Iterable[tuple[T, B]]) -> Iterator[bytes]:
        """Yield the JSON of each item, encoding it lazily."""
        for item, context in items:
            entry = self._entries.get(item.id)
            if entry is not None and entry.item is item and entry.context == context:
                yield entry.encoded
            else:
                yield self._encode(item, context)

    def _encode(self, item: T, context: B) -> bytes:
        encoded = msgspec.json.encode(self._to_json(item, context))
        self._drop(item.id)
        # A long list may contain objects that changed after it started.
        is_present = self._memory.find(item.id) is item
        if is_present and len(encoded) <= min(MAX_ITEM_BYTES, self._bytes_left):
            self._entries[item.id] = _Entry(item, context, encoded)
            self._bytes_left -= len(encoded)
        return encoded

    def _drop(self, item_id: str) -> None:
        before = self._entries.pop(item_id, None)
        if before is not None:
            self._bytes_left += len(before.encoded)

    def _on_events(self, events: Sequence[Event]) -> None:
        if self._entries:
            for event in events:
                self._drop(event.object.id)
