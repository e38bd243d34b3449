"""Wake rules: map a store event to the keys that a decider must reconcile."""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.objects import Object

FindKeys = Callable[[Event, View], Iterable[str]]
"""(event, view after it) -> the keys to decide on again."""
ALL = ""
"""The only key of rows that decide on everything at once."""


class WakeRule(msgspec.Struct, frozen=True):
    """Maps events to the keys to reconcile. Each part handles the events of some kinds.

    `a | b` wakes the keys of both. The loop runs a part once for all rows that share it.
    """

    parts: tuple[tuple[tuple[type[Object], ...], FindKeys], ...]

    def __call__(self, event: Event, view: View) -> Iterable[str]:
        changed = event.object
        found = (find(event, view) for kinds, find in self.parts if isinstance(changed, kinds))
        return [key for keys in found for key in keys]

    def __or__(self, other: WakeRule) -> WakeRule:
        return WakeRule(self.parts + other.parts)


def on_change_of(*kinds: type[Object]) -> Callable[[FindKeys], WakeRule]:
    """Decorate a function as the wake rule for events on these kinds."""
    return lambda find_keys: WakeRule(((kinds, find_keys),))


def rules_for(kind: type[Object], rules: Sequence[WakeRule]) -> dict[FindKeys, list[int]]:
    """Map each part of the wake rules for an object type to the table rows that use it."""
    found: dict[FindKeys, list[int]] = {}
    for position, rule in enumerate(rules):
        for kinds, find_keys in rule.parts:
            if issubclass(kind, kinds):
                found.setdefault(find_keys, []).append(position)
    return found


def single_key(view: View) -> Iterable[str]:
    del view
    return (ALL,)
