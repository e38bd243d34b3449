"""Wake rules: map a store event to the keys that a decider must reconcile."""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from manager.view import View
from shoal.model.changes import Event
from shoal.model.objects import Object

FindKeys = Callable[[Event, View], Iterable[str]]
"""(event, view after it) -> the keys to decide on again."""
ALL = ""
"""The only key of rows that decide on everything at once."""


class WakeRule(msgspec.Struct, frozen=True):
    """Maps events on objects of the given `kinds` to the keys to reconcile."""

    kinds: tuple[type[Object], ...]
    find_keys: FindKeys

    def __call__(self, event: Event, view: View) -> Iterable[str]:
        return self.find_keys(event, view) if isinstance(event.object, self.kinds) else ()


def on_change_of(*kinds: type[Object]) -> Callable[[FindKeys], WakeRule]:
    """Decorate a function as the wake rule for events on these kinds."""
    return lambda find_keys: WakeRule(kinds, find_keys)


def rules_for(kind: type[Object], rules: Sequence[WakeRule]) -> dict[FindKeys, list[int]]:
    """Map each wake rule for an object type to the table rows that use it."""
    found: dict[FindKeys, list[int]] = {}
    for position, rule in enumerate(rules):
        if issubclass(kind, rule.kinds):
            found.setdefault(rule.find_keys, []).append(position)
    return found


def single_key(view: View) -> Iterable[str]:
    del view
    return (ALL,)
