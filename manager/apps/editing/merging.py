"""Carries the difference between two specs over to a third. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from shoal.model.container import BindOptions, Mount, TmpfsOptions, VolumeOptions
from shoal.model.spec.service import ReplicatedJob
from shoal.model.spec.task import ConfigReference, NetworkAttachmentConfig, SecretReference

_NAMED_BY: Mapping[type, tuple[str, ...]] = {
    Mount: ("type", "target"),
    NetworkAttachmentConfig: ("target",),
    SecretReference: ("secret_name", "file"),
    ConfigReference: ("config_name", "file"),
}
"""Items of lists that may have more in a stored spec than a file shows."""
_PLACES: Mapping[type, str] = {
    Mount: "target",
    SecretReference: "file",
    ConfigReference: "file",
}
"""An item that differs from a removed one only in this field was moved."""


def merged(stored: Any, before: Any, after: Any) -> Any:
    """Return `stored` with what has changed from `before` to `after`."""
    if before == after:
        return stored
    if after is None and isinstance(stored, BindOptions | TmpfsOptions | VolumeOptions):
        empty = type(stored)()
        hidden = merged(stored, before, empty)
        return None if hidden == empty else hidden
    if isinstance(stored, ReplicatedJob) and after is not None and stored != before:
        # Compose has one number for both, and this job has its own limit of concurrent tasks.
        after = replace(after, max_concurrent=before.max_concurrent)
    if isinstance(after, Struct) and stored is not None:
        values = zip(
            astuple(stored), astuple(before or type(after)()), astuple(after), strict=True
        )
        fields = zip(after.__struct_fields__, values, strict=True)
        return replace(
            stored,
            **{
                name: (_merged_env if name == "env" else merged)(*three)
                for name, three in fields
            },
        )
    if isinstance(after, Mapping) and stored and before is not None:
        kept = {key: one for key, one in stored.items() if key in after or key not in before}
        return kept | {key: one for key, one in after.items() if before.get(key) != one}
    if isinstance(after, tuple) and after and type(after[0]) in _NAMED_BY:
        return tuple(_merged_items(_by_name(stored), _by_name(before), after))
    return after


def _merged_env(
    stored: Sequence[str], before: Sequence[str], after: Sequence[str]
) -> Sequence[str]:
    if before == after:
        return stored
    by_name = ({one.partition("=")[0]: one for one in env} for env in (stored, before, after))
    return tuple(sorted(merged(*by_name).values()))


def _merged_items(
    known: Mapping[Any, Any], shown: Mapping[Any, Any], after: Sequence[Any]
) -> Iterator[Any]:
    names = set(map(_name, after))
    removed = [one for name, one in shown.items() if name not in names]
    for one in after:
        old = shown.get(_name(one)) or next((r for r in removed if _is_moved(r, one)), None)
        yield merged(known[_name(old)], old, one) if old and _name(old) in known else one


def _is_moved(old: Struct, new: Struct) -> bool:
    place = _PLACES.get(type(new))
    return place is not None and replace(old, **{place: getattr(new, place)}) == new


def _name(item: Any) -> tuple[object, ...]:
    if isinstance(item, Mount) and not item.type:
        item = replace(item, type="bind")
    return tuple(getattr(item, field) for field in _NAMED_BY[type(item)])


def _by_name(items: Sequence[Any]) -> dict[tuple[object, ...], Any]:
    return {_name(one): one for one in items}
