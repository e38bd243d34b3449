"""The deciders' `View`: memory overlaid with a control-loop pass's uncommitted changes.

This lets the scheduler see tasks that the orchestrator has just created. After the commit the
draft is dropped: the written changes come back through the feed.
"""

from collections.abc import Iterable

from manager.store.tables import Tables
from shoal.model.changes import Change, Create, Delete, Event, Update


class Draft(Tables):
    """Uncommitted changes layered over the stored state; implements `View`."""

    def __init__(self, below: Tables) -> None:
        super().__init__(below)

    def apply(self, changes: Iterable[Change]) -> tuple[Event, ...]:
        """Add changes. Return them as events."""
        events = []
        for change in changes:
            match change:
                case Create(obj) | Update(obj):
                    events.append(Event(before=self.put(obj), after=obj))
                case Delete(obj):
                    events.append(Event(before=self.drop(obj.id), after=None))
        return tuple(events)
