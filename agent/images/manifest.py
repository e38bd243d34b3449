"""Parses manifests, indexes and image configurations, and chooses the manifest for a platform.

Pure. The documents are untrusted and only their digest is verified, so malformed ones are
rejected with an explanation.
"""

import hashlib
import math
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from agent.images.image import ImageDocument
from agent.images.platforms import Platform, distance
from shoal.model.errors import InvalidArgument, NotFound, Unimplemented
from shoal.model.formats.image_reference import check_digest
from shoal.model.formats.json_names import fold_keys

DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_LIST = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_CONFIG = "application/vnd.docker.container.image.v1+json"
DOCKER_LAYER = "application/vnd.docker.image.rootfs.diff.tar"
PLUGIN_CONFIG = "application/vnd.docker.plugin.v1+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_INDEX = "application/vnd.oci.image.index.v1+json"
DOCUMENT_LIMIT = 8 << 20
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
_MAX_BLOBS = 1000
_COMMAND_KEYS = ("Cmd", "Entrypoint", "Shell")


class Descriptor(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """A reference to a blob: media type, digest and size.

    Attributes:
        urls: other places to download it from, for layers that registries may not distribute.
    """

    digest: str
    size: int
    media_type: str = ""
    urls: tuple[str, ...] | None = None
    platform: Platform | None = None
    annotations: Mapping[str, str] | None = None

    @property
    def short(self) -> str:
        """Return the 12-digit short digest that a pull shows."""
        return self.digest.partition(":")[2][:12]


class Manifest(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """An image for one platform: its configuration and its layers, lowest first."""

    schema_version: int
    config: Descriptor
    layers: tuple[Descriptor, ...]
    media_type: str = ""


class Index(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Manifests of one image for several platforms."""

    schema_version: int
    manifests: tuple[Descriptor, ...]
    media_type: str = ""


class _ManifestOrIndex(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    schema_version: int = 0
    media_type: str = ""
    manifests: Any = None


def _decode[T](content: bytes, kind: type[T]) -> T:
    """Decode a document like Go does: field names in any case, and null means missing."""
    return msgspec.convert(fold_keys(msgspec.json.decode(content), kind), kind)


def blob_path(digest: str) -> str:
    """Return the path of a blob in an OCI image layout."""
    return "blobs/" + digest.replace(":", "/", 1)


def digest_of(content: bytes) -> str:
    """Return the sha256 digest as `sha256:<hex>`."""
    return "sha256:" + hashlib.sha256(content).hexdigest()


def parse_manifest(content: bytes) -> Manifest | Index:
    """Parse a manifest or an index, and check the form of every digest."""
    try:
        kind = _decode(content, _ManifestOrIndex)
        if kind.schema_version == 1:
            raise Unimplemented(
                "images of Docker image manifest version 2, schema 1 are not supported:"
                " push the image again with a tool released after 2017"
            )
        if kind.manifests is not None:
            index = _decode(content, Index)
            _check_descriptors(index.manifests)
            return index
        manifest = _decode(content, Manifest)
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"invalid image manifest: {error}") from error
    _check_descriptors((manifest.config, *manifest.layers))
    for layer in manifest.layers:
        if "tar" not in layer.media_type:
            raise InvalidArgument(
                f"this is not a container image: a layer is of type {layer.media_type!r}"
            )
    return manifest


def media_type_of(content: bytes) -> str:
    """Return the document's media type, inferred from its fields if missing."""
    parsed = parse_manifest(content)
    if parsed.media_type:
        return parsed.media_type
    return OCI_INDEX if isinstance(parsed, Index) else OCI_MANIFEST


def parse_config(content: bytes) -> ImageDocument:
    """Parse an image configuration, and check the form of its layer digests."""
    try:
        fields = fold_keys(msgspec.json.decode(content), ImageDocument)
        document = msgspec.convert(_commands_as_lists(fields), ImageDocument)
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"invalid image configuration: {error}") from error
    for diff_id in document.rootfs.diff_ids or ():
        check_sha256(diff_id)
    return document


def _commands_as_lists(document: Any) -> Any:
    """Convert string commands to one-element lists."""
    config = document.get("config") if isinstance(document, dict) else None
    if not isinstance(config, dict):
        return document
    single = {key: [config[key]] for key in _COMMAND_KEYS if isinstance(config.get(key), str)}
    return {**document, "config": {**config, **single}}


def check_image(manifest: Manifest, config: bytes) -> None:
    """Reject artifacts that are not container images, before layers are downloaded."""
    kind = manifest.config.media_type
    try:
        check_layers(parse_config(config), len(manifest.layers))
    except InvalidArgument as error:
        if kind in {DOCKER_CONFIG, OCI_CONFIG}:
            raise
        raise InvalidArgument(f"it is not a container image, but {kind}") from error


def check_layers(document: ImageDocument, count: int) -> tuple[str, ...]:
    """Return the diff ids, after checking that there is one for each layer of the manifest."""
    diff_ids = document.rootfs.diff_ids or ()
    if len(diff_ids) != count:
        raise InvalidArgument(
            f"invalid manifest, layers length mismatch: expected {len(diff_ids)}, got {count}"
        )
    return diff_ids


def new_layer(diff_id: str, blob: str, size: int) -> Descriptor:
    """Describe the blob of a layer that Shoal has written: plain, or else gzip."""
    kind = DOCKER_LAYER if blob == diff_id else f"{DOCKER_LAYER}.gzip"
    return Descriptor(digest=blob, size=size, media_type=kind)


def compose_manifest(config: Descriptor, layers: Sequence[Descriptor]) -> bytes:
    """Build a manifest for a new image or one from an old `docker save` archive."""
    manifest = Manifest(
        schema_version=2, media_type=DOCKER_MANIFEST, config=config, layers=tuple(layers)
    )
    return msgspec.json.encode(manifest, order="sorted")


def compose_index(manifests: Sequence[Descriptor]) -> bytes:
    """Return an index of manifests."""
    index = Index(schema_version=2, media_type=OCI_INDEX, manifests=tuple(manifests))
    return msgspec.json.encode(index, order="sorted")


def choose_manifest(index: Index, wanted: Platform) -> Descriptor:
    """Return the best matching manifest; one without a platform is the last choice."""
    candidates = [(_distance(entry.platform, wanted), entry) for entry in index.manifests]
    fitting = [(far, entry) for far, entry in candidates if far is not None]
    if not fitting:
        raise NotFound(f"no matching manifest for {wanted} in the manifest list entries")
    return min(fitting, key=lambda pair: pair[0])[1]


def _distance(found: Platform | None, wanted: Platform) -> float | None:
    if found is None or not (found.os or found.architecture):
        return math.inf
    return distance(found, wanted)


def _check_descriptors(descriptors: Sequence[Descriptor]) -> None:
    if len(descriptors) > _MAX_BLOBS:
        raise InvalidArgument(f"an image manifest names more than {_MAX_BLOBS} blobs")
    for descriptor in descriptors:
        check_sha256(descriptor.digest)
        if descriptor.size < 0:
            raise InvalidArgument("an image manifest names a blob of negative size")


def check_sha256(digest: str) -> None:
    """Reject anything but a well-formed sha256 digest. Digests become file names."""
    check_digest(digest)
    if not digest.startswith("sha256:"):
        raise Unimplemented(f"{digest[:70]}: only sha256 digests are supported in images")
