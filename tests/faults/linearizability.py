"""Check that the operations on one object are linearizable (Wing and Gong). Pure."""

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

Verb = Literal["read", "create", "update", "remove"]
Outcome = Literal["done", "missing", "exists", "unknown"]


class Operation(NamedTuple):
    """A request and its response. With an unknown outcome, it may apply later or never.

    Attributes:
        value: what was read or written; each write has its own.
        expected: the value that an update expects to replace.
    """

    verb: Verb
    outcome: Outcome
    began: float
    ended: float
    value: str = ""
    expected: str = ""


def is_linearizable(operations: Sequence[Operation]) -> bool:
    """Search for an order where each takes effect between request and response."""
    ends = [
        math.inf if operation.outcome == "unknown" else operation.ended
        for operation in operations
    ]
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
