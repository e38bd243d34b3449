"""Whether the answers about one object fit some order of its requests (Wing and Gong). Pure."""

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

Verb = Literal["read", "create", "update", "remove"]
Outcome = Literal["done", "missing", "exists", "unknown"]


class Operation(NamedTuple):
    """A request and its answer. One of unknown outcome happens at any later time, or never.

    Attributes:
        value: what was read or written; each write has its own.
        expected: the value whose version an update names.
    """

    verb: Verb
    outcome: Outcome
    began: float
    ended: float
    value: str = ""
    expected: str = ""


def is_linearizable(operations: Sequence[Operation]) -> bool:
    """Search for an order in which each takes effect between its request and its answer."""
    ends = [math.inf if each.outcome == "unknown" else each.ended for each in operations]
    waiting = [(frozenset(range(len(operations))), "")]
    seen = set(waiting)
    while waiting:
        left, value = waiting.pop()
        first_end = min((ends[index] for index in left), default=math.inf)
        if first_end == math.inf:
            return True
        for index in left:
            if operations[index].began > first_end:
                continue
            after = _value_after(operations[index], value)
            if after is not None and (state := (left - {index}, after)) not in seen:
                seen.add(state)
                waiting.append(state)
    return False


def _value_after(operation: Operation, value: str) -> str | None:
    """Return the next value, empty for no object; None if the operation cannot happen now."""
    if operation.outcome in ("missing", "exists"):
        return value if bool(value) == (operation.outcome == "exists") else None
    match operation.verb:
        case "read":
            return value if value == operation.value else None
        case "create":
            return None if value else operation.value
        case "update":
            return operation.value if value == operation.expected else None
        case "remove":
            return "" if value else None
