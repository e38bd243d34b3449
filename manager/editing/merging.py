"""Carries the difference between two specs over to a third. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from shoal.model.container import Mount
from shoal.model.spec.task import ConfigReference, NetworkAttachmentConfig, SecretReference

_NAMED_BY: Mapping[type, tuple[str, ...]] = {
    Mount: ("type", "target"),
    NetworkAttachmentConfig: ("target",),
    SecretReference: ("secret_name", "file"),
    ConfigReference: ("config_name", "file"),
}
"""Items of lists that may have more in a stored spec than a file shows."""


def merged(stored: Any, before: Any, after: Any) -> Any:
    """Return `stored` with what has changed from `before` to `after`."""
    if before == after:
        return stored
    if isinstance(after, Struct) and stored is not None:
        values = zip(
            astuple(stored), astuple(before or type(after)()), astuple(after), strict=True
        )
        fields = zip(after.__struct_fields__, values, strict=True)
        return replace(stored, **{name: merged(*three) for name, three in fields})
    if isinstance(after, Mapping) and stored and before is not None:
        kept = {key: one for key, one in stored.items() if key in after or key not in before}
        return kept | {key: one for key, one in after.items() if before.get(key) != one}
    if isinstance(after, tuple) and after and type(after[0]) in _NAMED_BY:
        known, shown = _by_name(stored), _by_name(before)
        return tuple(
            merged(known[name], shown[name], one) if name in known and name in shown else one
            for name, one in zip(map(_name, after), after, strict=True)
        )
    return after


def _name(item: Any) -> tuple[object, ...]:
    return tuple(getattr(item, field) for field in _NAMED_BY[type(item)])


def _by_name(items: Sequence[Any]) -> dict[tuple[object, ...], Any]:
    return {_name(one): one for one in items}
