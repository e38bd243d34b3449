"""Rewrites an image's manifest in OCI's or Docker's media types, and annotates it. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from agent.images import manifest as documents
from agent.images.manifest import Descriptor

_FOREIGN = "application/vnd.docker.image.rootfs.foreign.diff.tar"
_OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
_OCI_FOREIGN = "application/vnd.oci.image.layer.nondistributable.v1.tar"
_TO_OCI = {
    documents.DOCKER_MANIFEST: documents.OCI_MANIFEST,
    documents.DOCKER_CONFIG: documents.OCI_CONFIG,
    documents.DOCKER_LAYER: _OCI_LAYER,
    f"{documents.DOCKER_LAYER}.gzip": f"{_OCI_LAYER}+gzip",
    f"{documents.DOCKER_LAYER}.zstd": f"{_OCI_LAYER}+zstd",
    _FOREIGN: _OCI_FOREIGN,
    f"{_FOREIGN}.gzip": f"{_OCI_FOREIGN}+gzip",
}
_TO_DOCKER = {oci: docker for docker, oci in _TO_OCI.items()}


class ManifestFormat(msgspec.Struct, frozen=True, kw_only=True):
    """The requested format of a manifest.

    Attributes:
        is_oci: use OCI's media types, or Docker's; None: leave them as they are.
        annotations: to add.
    """

    is_oci: bool | None = None
    annotations: Mapping[str, str] = {}


def with_one_format(manifest: bytes) -> bytes:
    """Return the manifest with OCI's media types only, if it mixes them with Docker's.

    skopeo and Podman reject mixed manifests. OCI's types cover every layer, including zstd.
    """
    document: dict[str, Any] = msgspec.json.decode(manifest)
    parts = (document, document["config"], *document["layers"])
    types = {part.get("mediaType") for part in parts}
    is_mixed = not (types.isdisjoint(_TO_OCI) or types.isdisjoint(_TO_DOCKER))
    return reformat(manifest, ManifestFormat(is_oci=True)) if is_mixed else manifest


def reformat(
    manifest: bytes, wanted: ManifestFormat, layers: Sequence[Descriptor] | None = None
) -> bytes:
    """Return the manifest in the requested format, with `layers` replaced if given."""
    document: dict[str, Any] = msgspec.json.decode(manifest)
    if layers is not None:
        document["layers"] = msgspec.to_builtins(layers)
    if wanted.is_oci is not None:
        types = _TO_OCI if wanted.is_oci else _TO_DOCKER
        kind = documents.OCI_MANIFEST if wanted.is_oci else documents.DOCKER_MANIFEST
        document["mediaType"] = kind
        for blob in (document["config"], *document["layers"]):
            blob["mediaType"] = types.get(blob["mediaType"], blob["mediaType"])
    if wanted.annotations:
        known = document.get("annotations") or {}
        document["annotations"] = {**known, **wanted.annotations}
    is_changed = document != msgspec.json.decode(manifest)
    return msgspec.json.encode(document, order="sorted") if is_changed else manifest
