"""Finds the fields of an API response that a later response lost or changed."""

from collections.abc import Iterator, Mapping
from typing import Any


def lost(before: Any, after: Any, path: str = "") -> Iterator[str]:
    """Yield a message for each missing or changed path; added fields are ignored."""
    if isinstance(before, Mapping) and isinstance(after, Mapping):
        for name, value in before.items():
            inner = f"{path}/{name}".lstrip("/")
            if name in after:
                yield from lost(value, after[name], inner)
            else:
                yield f"{inner} is gone: {value}"
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for number, (item, other) in enumerate(zip(before, after, strict=True)):
            yield from lost(item, other, f"{path}/{number}")
    elif before != after:
        yield f"{path}: {before} -> {after}"
