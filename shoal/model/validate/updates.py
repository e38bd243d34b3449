"""Validate an update, tolerating invalid stored fields that it leaves unchanged. Pure.

COMPAT(stored 0.5): An earlier version may have stored a value that this one refuses. Users must
still be able to scale that service and update its image.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from shoal.model.errors import InvalidArgument, Unimplemented


def check_update[Spec: msgspec.Struct](
    spec: Spec, stored: Spec, check: Callable[[Spec], None]
) -> None:
    """Run `check` on `spec`, ignoring unchanged fields that were already invalid."""
    try:
        check(spec)
    except InvalidArgument, Unimplemented:
        kept = _invalid_fields(stored, check)
        wanted = msgspec.to_builtins(spec)
        for path, value in kept.items():
            holder, key = _locate(wanted, path)
            if key in holder and holder[key] == value:
                del holder[key]
        check(msgspec.convert(wanted, type(spec)))


def _invalid_fields[Spec: msgspec.Struct](
    stored: Spec, check: Callable[[Spec], None]
) -> dict[str, Any]:
    """Return the values that make a stored spec invalid, by path."""
    rest = msgspec.to_builtins(stored)
    found: dict[str, Any] = {}
    while True:
        try:
            check(msgspec.convert(rest, type(stored)))
        except (InvalidArgument, Unimplemented) as error:
            holder, key = _locate(rest, error.field)
            if key not in holder:  # a required field, or no single one
                return {}
            found[error.field] = holder.pop(key)
        else:
            return found


def _locate(document: dict[str, Any], path: str) -> tuple[dict[str, Any], str]:
    """Return the dict and key that a field path names; list indexes are ignored."""
    while path not in document:
        name, dot, path = path.partition(".")
        inner = document.get(name)
        if not dot or not isinstance(inner, dict):
            return document, name.partition("[")[0]
        document = inner
    return document, path
