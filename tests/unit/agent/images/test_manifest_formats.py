"""Manifests in other media types, and with annotations."""

import msgspec

from agent.images import manifest as documents
from agent.images.manifest import Descriptor
from agent.images.manifest_formats import ManifestFormat, reformat, with_one_format

DIGEST = "sha256:" + "0" * 64
CONFIG = Descriptor(digest=DIGEST, size=1, media_type=documents.DOCKER_CONFIG)
LAYERS = [
    Descriptor(digest=DIGEST, size=2, media_type=documents.DOCKER_LAYER),
    Descriptor(digest=DIGEST, size=3, media_type=f"{documents.DOCKER_LAYER}.gzip"),
]
MANIFEST = documents.compose_manifest(CONFIG, LAYERS)


def types(manifest: bytes) -> list[str]:
    found = msgspec.json.decode(manifest)
    return [part["mediaType"] for part in (found, found["config"], *found["layers"])]


def test_media_types_round_trip_between_docker_and_oci() -> None:
    oci = reformat(MANIFEST, ManifestFormat(is_oci=True))
    assert types(oci) == [
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.oci.image.config.v1+json",
        "application/vnd.oci.image.layer.v1.tar",
        "application/vnd.oci.image.layer.v1.tar+gzip",
    ]
    assert reformat(oci, ManifestFormat(is_oci=False)) == MANIFEST


def test_a_manifest_stays_byte_for_byte_if_nothing_changes() -> None:
    odd = b" " + MANIFEST
    assert reformat(odd, ManifestFormat()) == odd


def test_reformat_merges_annotations_and_replaces_layers() -> None:
    first = reformat(MANIFEST, ManifestFormat(annotations={"a": "1", "b": "1"}), LAYERS[1:])
    both = reformat(first, ManifestFormat(annotations={"b": "2"}))
    found = msgspec.json.decode(both)
    assert found["annotations"] == {"a": "1", "b": "2"}
    assert [layer["size"] for layer in found["layers"]] == [3]


def test_mixed_media_types_become_oci() -> None:
    zstd = Descriptor(
        digest=DIGEST, size=2, media_type="application/vnd.oci.image.layer.v1.tar+zstd"
    )
    mixed = documents.compose_manifest(CONFIG, [zstd, *LAYERS])
    assert all(".oci." in name for name in types(with_one_format(mixed)))
    assert with_one_format(MANIFEST) == MANIFEST
