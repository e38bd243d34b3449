"""Names the fields that differ between two specs, omitting possibly secret values. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from shoal.model.apps.files.project_binds import SEED_LABELS, bind_path, is_uploaded
from shoal.model.apps.versions import short_name
from shoal.model.container import Mount
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL

_NESTED = ("task_template", "container_spec")
_WORDS = {
    "args": "command",
    "command": "entrypoint",
    "dir": "working dir",
    "endpoint_spec": "ports",
    "env": "environment",
    "force_update": "restart",
    "mode": "replicas",
    "mounts": "volumes",
}
"""Compose's names for fields that the Engine API names differently."""


def differing_fields(old: msgspec.Struct, new: msgspec.Struct) -> tuple[str, ...]:
    """Return display names for the fields that differ between two specs of one type."""
    return tuple(dict.fromkeys(_fields(old, new)))


def _fields(old: msgspec.Struct, new: msgspec.Struct) -> Iterator[str]:
    for name in new.__struct_fields__:
        before, after = getattr(old, name), getattr(new, name)
        if before == after:
            continue
        if name in _NESTED and before is not None and after is not None:
            yield from _fields(before, after)
        elif name == "labels" and {**before, IMAGE_LABEL: ""} == {**after, IMAGE_LABEL: ""}:
            yield "image"
        elif name == "mounts" and _differ_in_files_only(before, after):
            yield "files"
        else:
            yield _word(name)


def _differ_in_files_only(before: Sequence[Mount], after: Sequence[Mount]) -> bool:
    is_reordered = all(mount in before for mount in after)
    return not is_reordered and _without_files(before) == _without_files(after)


def _without_files(mounts: Iterable[Mount]) -> dict[str, Mount]:
    """Return the mounts by target, ignoring which uploaded files they contain."""
    found = {}
    for mount in mounts:
        found[mount.target], options = mount, mount.volume_options
        if mount.type == "image" and is_uploaded(mount.source):
            found[mount.target] = replace(mount, source="")
        elif options is not None and bind_path(mount):
            labels = {**options.labels, **dict.fromkeys(SEED_LABELS, "")}
            found[mount.target] = replace(mount, volume_options=replace(options, labels=labels))
    return found


def named_fields(spec: msgspec.Struct) -> Iterator[tuple[str, object]]:
    """Yield each field of a spec under the name that `differing_fields` uses."""
    for name in spec.__struct_fields__:
        value = getattr(spec, name)
        if name in _NESTED and value is not None:
            yield from named_fields(value)
        else:
            yield _word(name), value


def _word(field: str) -> str:
    return _WORDS.get(field, field.replace("_", " "))


def differing_services(
    old: Mapping[str, ServiceSpec], new: Mapping[str, ServiceSpec]
) -> Iterator[str]:
    """Yield a phrase for each service that was added, removed or changed."""
    for name, spec in sorted({**old, **new}.items()):
        if name not in old:
            yield f"{short_name(spec)}: added"
        elif name not in new:
            yield f"{short_name(spec)}: removed"
        elif fields := differing_fields(old[name], spec):
            yield f"{short_name(spec)}: {', '.join(fields)}"
