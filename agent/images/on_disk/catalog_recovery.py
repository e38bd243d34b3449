"""Finds the images of a store in its blobs, after the catalog was lost. Blocking."""

from collections.abc import Iterator
from contextlib import suppress

from agent.images import manifest as documents
from agent.images.image import Origin
from agent.images.on_disk.blobs import BlobStore
from agent.images.on_disk.catalog import Catalog, ImageRecord
from shoal.model.errors import ClusterError


def find_unrecorded(catalog: Catalog, blobs: BlobStore) -> list[ImageRecord]:
    """Return records for the stored images that `catalog` lacks.

    Nothing is known about them, so each gets the strictest values: it exists only here, and
    a deployer has supplied it.
    """
    manifests: dict[str, list[str]] = {}
    indexes: dict[str, list[str]] = {}
    for digest, parsed in _manifests_and_indexes(blobs):
        if isinstance(parsed, documents.Index):
            for entry in parsed.manifests:
                indexes.setdefault(entry.digest, []).append(digest)
        elif parsed.config.digest not in catalog.records:
            manifests.setdefault(parsed.config.digest, []).append(digest)
    return [
        ImageRecord(
            id=image_id,
            manifest=own[0],
            earlier_manifests=tuple(own[1:]),
            indexes=tuple(sorted({index for one in own for index in indexes.get(one, ())})),
            origins=dict.fromkeys(own, Origin.LOCAL),
            by_deployer=True,
            is_recovered=True,
        )
        for image_id, own in manifests.items()
    ]


def _manifests_and_indexes(
    blobs: BlobStore,
) -> Iterator[tuple[str, documents.Manifest | documents.Index]]:
    for digest in sorted(blobs.digests()):
        with suppress(ClusterError):  # it is a configuration, or damaged
            if blobs.may_be_document(digest):
                yield digest, documents.parse_manifest(blobs.read(digest))
