"""Parses `--output`, `--push` and `--tag`, refusing unsupported attributes by name. Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from agent.images.manifest_formats import ManifestFormat
from agent.images.on_disk.catalog import new_tag
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.numbers import parse_bool, parse_integer

IMAGE, LOCAL, TAR = "image", "local", "tar"
ARCHIVES = ("docker", "oci")
_TYPES = {"moby": IMAGE, IMAGE: IMAGE, LOCAL: LOCAL, TAR: TAR, "docker": "docker", "oci": "oci"}

_ANNOTATION = re.compile(r"annotation(?:-(?P<kind>[a-z-]+))?(?:\[[A-Za-z0-9_/-]+\])?\.(\S+)")
_ANNOTATED = ("", "manifest")

_FIXED = {
    **dict.fromkeys(("load", "store", "rewrite-timestamp"), True),
    **dict.fromkeys(
        ("push-by-digest", "registry.insecure", "name-canonical", "force-compression"), False
    ),
    **dict.fromkeys(("prefer-nondist-layers", "platform-split"), False),
}
"""Options with only one supported value."""

_WITHOUT_EFFECT = (
    *("dest", "mode", "context", "prefer-image-digest", "buildinfo", "buildinfo-attrs"),
    *("attestation-inline", "attestation-prefix", "oci-artifact"),
    "unpack",  # the build has unpacked every layer already
)
"""Ignored attributes: handled by the client, or specific to (unsupported) attestations."""


class Output(msgspec.Struct, frozen=True, kw_only=True):
    """One destination for the result.

    Attributes:
        number: the client's index of this output, used in file transfers.
        kind: `image`: this host's image store; `local`: a directory of the client; `tar`: the
            image's files as an archive; `docker` and `oci`: the image itself as an archive.
        names: full names for the image.
        push: also push the image under its names.
        is_compressed: compress the layers in an archive.
        is_directory: the client wants the archive's blobs in a directory.
        epoch: value of `source-date-epoch`.
    """

    number: int
    kind: str
    names: tuple[str, ...] = ()
    push: bool = False
    format: ManifestFormat = ManifestFormat()
    is_compressed: bool = True
    is_directory: bool = False
    epoch: int | None = None


def parse_outputs(request: Any) -> tuple[Output, ...]:
    """Read the exporters of a client's `SolveRequest`.

    Raises:
        InvalidArgument: a value is invalid.
        Unimplemented: a type or an attribute is not supported.
    """
    exporters = [(exporter.Type, dict(exporter.Attrs)) for exporter in request.Exporters]
    if not exporters and request.ExporterDeprecated:  # clients before 2024 have only one
        exporters = [(request.ExporterDeprecated, dict(request.ExporterAttrsDeprecated))]
    return tuple(_parse_output(number, *exporter) for number, exporter in enumerate(exporters))


def _parse_output(number: int, type_name: str, attributes: Mapping[str, str]) -> Output:
    kind = _TYPES.get(type_name)
    if kind is None:
        raise Unimplemented(
            f"the output type {type_name} is not supported: use image, local, tar, docker or"
            " oci"
        )
    _check_fixed(type_name, attributes)
    left = {
        name: value
        for name, value in attributes.items()
        if name not in _FIXED and name not in _WITHOUT_EFFECT
    }
    annotations = _take_annotations(left)
    names = [name.strip() for name in left.pop("name", "").split(",")]
    output = Output(
        number=number,
        kind=kind,
        names=tuple(dict.fromkeys(new_tag(name).full for name in names if name)),
        push=_flag(left.pop("push", ""), "push") or False,
        format=ManifestFormat(
            is_oci=_flag(left.pop("oci-mediatypes", ""), "oci-mediatypes"),
            annotations=annotations,
        ),
        is_compressed=_is_compressed(kind, left),
        is_directory=kind in ARCHIVES and _flag(left.pop("tar", ""), "tar") is False,
        epoch=parse_epoch(left.pop("source-date-epoch", "")),
    )
    for name in left:
        raise Unimplemented(f"the output option {name} is not supported with type={type_name}")
    if output.push and kind != IMAGE:
        raise Unimplemented(f"the output option push is not supported with type={type_name}")
    if output.push and not output.names:
        raise InvalidArgument("a name is needed to push the image: use --tag")
    return output


def check_several_platforms(outputs: Sequence[Output]) -> None:
    """Reject outputs that do not support multi-platform images: all but a push."""
    for output in outputs:
        if not output.push:
            raise Unimplemented(
                f"the output type={output.kind} cannot take images for several platforms: use"
                " --push, or build for one platform at a time"
            )


def parse_epoch(value: str) -> int | None:
    """Parse SOURCE_DATE_EPOCH as seconds since 1970; None if empty, InvalidArgument if bad."""
    if not value:
        return None
    seconds = parse_integer(value)
    if seconds is None or not 0 <= seconds < 1 << 33:
        raise InvalidArgument(
            f"invalid SOURCE_DATE_EPOCH {value!r}: it must be a number of seconds since 1970"
        )
    return seconds


def _check_fixed(type_name: str, attributes: Mapping[str, str]) -> None:
    for name, supported in _FIXED.items():
        if _flag(attributes.get(name, ""), name) not in (None, supported):
            raise Unimplemented(
                f"the output option {name}={attributes[name]} is not supported with"
                f" type={type_name}"
            )


def _take_annotations(attributes: dict[str, str]) -> dict[str, str]:
    """Remove the annotations from the attributes and return them."""
    found = {}
    for name in tuple(attributes):
        if (match := _ANNOTATION.fullmatch(name)) is None:
            continue
        if (match["kind"] or "") not in _ANNOTATED:
            raise Unimplemented(
                f"{name}: only the manifest of an image for one platform can be annotated"
            )
        found[match[2]] = attributes.pop(name)
    return found


def _is_compressed(kind: str, attributes: dict[str, str]) -> bool:
    """Whether to compress layers in archives; registries always get them compressed."""
    if attributes.pop("compression-level", "6") != "6":
        raise Unimplemented("the output option compression-level is not supported")
    wanted = attributes.pop("compression", "gzip")
    if wanted == "uncompressed" and kind in ARCHIVES:
        return False
    if wanted != "gzip":
        raise Unimplemented(
            f"the output option compression={wanted} is not supported: use gzip"
        )
    return True


def _flag(value: str, name: str) -> bool | None:
    """Parse a boolean as Go does; None if it is empty."""
    if not value:
        return None
    flag = parse_bool(value)
    if flag is None:
        raise InvalidArgument(
            f"invalid value {value!r} of the output option {name}: not a bool"
        )
    return flag
