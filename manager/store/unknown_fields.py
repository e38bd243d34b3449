"""Carries the fields that a later release has stored over to the rewritten record. Pure.

A struct's successor is the struct in the same field, or under the same key of a mapping. Items
of a list have no identity, so only unchanged ones have a successor.
"""

from typing import Any

from msgspec import Struct, json

from manager.store.codec import decode, encode


def with_unknown_fields(stored: bytes, rewritten: bytes, model: type) -> bytes:
    """Return `rewritten` with the fields of `stored` that `model` does not declare."""
    old, new = (_Value(decode(data, model), json.decode(data)) for data in (stored, rewritten))
    return encode(_merged(old, new))


class _Value(Struct, frozen=True):
    """A part of a record, as this release understands it and as plain JSON."""

    typed: Any
    plain: Any


def _merged(old: _Value, new: _Value) -> Any:
    if type(old.typed) is not type(new.typed):
        return new.plain
    if isinstance(new.typed, Struct) and isinstance(new.plain, dict):
        return _merged_struct(old, new)
    if isinstance(new.typed, dict):
        before = _entries(old)
        return {
            key: _merged(before[key], value) if key in before else value.plain
            for key, value in _entries(new).items()
        }
    if isinstance(new.typed, tuple | list):
        return _merged_list(old, new)
    return new.plain


def _merged_struct(old: _Value, new: _Value) -> dict[str, Any]:
    model = type(new.typed)
    names = dict(zip(model.__struct_encode_fields__, model.__struct_fields__, strict=True))
    merged = dict(new.plain)
    for key, plain in old.plain.items():
        if key not in names:
            merged[key] = plain
            continue
        before, after = getattr(old.typed, names[key]), getattr(new.typed, names[key])
        if key in merged:
            merged[key] = _merged(_Value(before, plain), _Value(after, merged[key]))
        elif isinstance(after, Struct) and before == after:  # omitted as the default
            merged[key] = plain
    return merged


def _entries(mapping: _Value) -> dict[str, _Value]:
    values = map(_Value, mapping.typed.values(), mapping.plain.values(), strict=False)
    return dict(zip(mapping.plain, values, strict=True))


def _merged_list(old: _Value, new: _Value) -> list[Any]:
    typed, plain, merged = list(old.typed), list(old.plain), []
    for item in map(_Value, new.typed, new.plain, strict=False):
        if item.typed in typed:
            position = typed.index(item.typed)
            merged.append(_merged(_Value(typed.pop(position), plain.pop(position)), item))
        else:
            merged.append(item.plain)
    return merged
