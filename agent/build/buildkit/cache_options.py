"""Parses `--cache-to` and `--cache-from` from the client's request. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.formats.numbers import parse_bool

INLINE, REGISTRY, LOCAL = "inline", "registry", "local"
_PLACES = {
    "--cache-to": {INLINE: "", REGISTRY: "ref", LOCAL: "dest"},
    "--cache-from": {REGISTRY: "ref", LOCAL: "src"},
}
_MODES = {"": False, "min": False, "max": True}
_KNOWN = (
    "mode",
    "ref",
    "dest",
    "src",
    "digest",
    "tag",
    "image-manifest",
    "oci-mediatypes",
    "ignore-error",
)
_SUPPORTED = {"compression": "gzip", "registry.insecure": "false"}


class CachePlace(msgspec.Struct, frozen=True, kw_only=True):
    """A source or destination of the build cache.

    Attributes:
        kind: `inline`: the image itself; `registry`; `local`: a directory of the client.
        place: the image name or the directory.
        digest: the index to read, for a local directory.
        has_all_stages: write the steps of all stages, not only those of the result.
        is_optional: the build succeeds even if the cache cannot be written.
    """

    kind: str
    place: str = ""
    digest: str = ""
    has_all_stages: bool = False
    is_optional: bool = False

    @property
    def reference(self) -> Reference:
        return parse_reference(self.place).tagged()


def parse_cache_places(flag: str, entries: Sequence[Any]) -> tuple[CachePlace, ...]:
    """Read the entries of `--cache-to` or `--cache-from`.

    Raises:
        InvalidArgument: a value is invalid.
        Unimplemented: a type or an option is not supported.
    """
    return tuple(_parse(flag, entry.Type, dict(entry.Attrs)) for entry in entries)


def _parse(flag: str, kind: str, options: Mapping[str, str]) -> CachePlace:
    if kind not in _PLACES[flag]:
        supported = " or ".join(_PLACES[flag])
        raise Unimplemented(f"{flag} type={kind} is not supported: use {supported}")
    for name, value in options.items():
        if name not in _KNOWN and _SUPPORTED.get(name) != value:
            raise Unimplemented(f"{flag}: the option {name}={value} is not supported")
    key, mode = _PLACES[flag][kind], options.get("mode", "")
    if key and not options.get(key):
        raise InvalidArgument(f"{flag} type={kind} needs {key}=")
    if mode not in _MODES:
        raise InvalidArgument(f"{flag}: invalid mode {mode!r}: it must be min or max")
    is_optional = parse_bool(options.get("ignore-error", "false"))
    if is_optional is None:
        raise InvalidArgument(f"{flag}: ignore-error must be true or false")
    found = CachePlace(
        kind=kind,
        place=options.get(key, ""),
        digest=options.get("digest", ""),
        has_all_stages=_MODES[mode],
        is_optional=is_optional,
    )
    if kind == REGISTRY:
        _ = found.reference  # validates the name
    return found
