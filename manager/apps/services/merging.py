"""Applies the difference between two specs to a third. Pure."""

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
"""The fields that identify a list item, to match items between specs."""
_PLACES: Mapping[type, str] = {
    Mount: "target",
    SecretReference: "file",
    ConfigReference: "file",
}
"""The location field of each item type: if only that field differs, the item was moved."""


def merged(stored: Any, before: Any, after: Any) -> Any:
    """Return `stored` with the changes from `before` to `after` applied."""
    if before == after:
        return stored
    if after is None and isinstance(stored, BindOptions | TmpfsOptions | VolumeOptions):
        empty = type(stored)()
        hidden = merged(stored, before, empty)
        return None if hidden == empty else hidden
    if isinstance(stored, ReplicatedJob) and after is not None and stored != before:
        # Compose has one number for total and concurrent tasks; keep this job's own concurrency
        # limit.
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
        kept = {
            key: value for key, value in stored.items() if key in after or key not in before
        }
        return kept | {key: value for key, value in after.items() if before.get(key) != value}
    if isinstance(after, tuple) and after and type(after[0]) in _NAMED_BY:
        return tuple(_merged_items(_by_name(stored), _by_name(before), after))
    return after


def _merged_env(
    stored: Sequence[str], before: Sequence[str], after: Sequence[str]
) -> Sequence[str]:
    if before == after:
        return stored
    by_name = (
        {entry.partition("=")[0]: entry for entry in env} for env in (stored, before, after)
    )
    return tuple(sorted(merged(*by_name).values()))


def _merged_items(
    known: Mapping[Any, Any], shown: Mapping[Any, Any], after: Sequence[Any]
) -> Iterator[Any]:
    names = set(map(_name, after))
    removed = [item for name, item in shown.items() if name not in names]
    for item in after:
        old = shown.get(_name(item)) or next((r for r in removed if _is_moved(r, item)), None)
        yield merged(known[_name(old)], old, item) if old and _name(old) in known else item


def _is_moved(old: Struct, new: Struct) -> bool:
    place = _PLACES.get(type(new))
    return place is not None and replace(old, **{place: getattr(new, place)}) == new


def _name(item: Any) -> tuple[object, ...]:
    if isinstance(item, Mount) and not item.type:
        item = replace(item, type="bind")
    return tuple(getattr(item, field) for field in _NAMED_BY[type(item)])


def _by_name(items: Sequence[Any]) -> dict[tuple[object, ...], Any]:
    return {_name(item): item for item in items}
