"""Writes `docker save` archives, which are valid in both OCI and Docker format.

The store provides the content and keeps it until the archive is complete. Names and times in
the archive depend on the content only, so the same images always give the same archive.
"""

import asyncio
import tarfile
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from agent.images import manifest as documents
from agent.images.image import unix_seconds
from agent.images.manifest import Descriptor, Manifest, blob_path
from agent.images.on_disk.catalog import Catalog, ImageRecord, familiar
from shoal.common.aio.uninterrupted import open_in_thread
from shoal.model.errors import NotFound
from shoal.model.formats.image_reference import parse_reference

_CHUNK = 1 << 20
_BLOCK = 512
_FULL_NAME = "io.containerd.image.name"
_SHORT_NAME = "org.opencontainers.image.ref.name"


class SelectedImage(msgspec.Struct, frozen=True):
    """An image to save, and its full names in the archive."""

    record: ImageRecord
    tags: tuple[str, ...]


class ImageContent(msgspec.Struct, frozen=True):
    """An image to save, with its manifest, the manifest's size and type, and creation time."""

    selected: SelectedImage
    manifest: Manifest
    size: int
    media_type: str
    created: str | None


class _ManifestEntry(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    config: str
    repo_tags: tuple[str, ...] | None
    layers: tuple[str, ...]
    parent: str = ""


class _Index(msgspec.Struct, frozen=True, omit_defaults=False):
    schemaVersion: int  # noqa: N815 - as the layout spells it
    mediaType: str  # noqa: N815
    manifests: tuple[Descriptor, ...]


def select_images(catalog: Catalog, names: Sequence[str]) -> list[SelectedImage]:
    """Return the images to save. A name without a tag means all tags of the repository."""
    tags: dict[str, dict[str, None]] = {}
    for name in names:
        tagged = _tags_of_repository(catalog, name)
        for record, full in tagged:
            tags.setdefault(record.id, {})[full] = None
        if tagged:
            continue
        record, reference = catalog.find(name)
        found = tags.setdefault(record.id, {})
        if reference is not None and reference.full in record.tags:
            found[reference.full] = None
    if not tags:
        raise NotFound("no image was named to be saved")
    return [SelectedImage(catalog.records[key], tuple(found)) for key, found in tags.items()]


def _tags_of_repository(catalog: Catalog, name: str) -> list[tuple[ImageRecord, str]]:
    """Return all tags of a repository; empty if the name is not a repository."""
    if name.startswith("sha256:"):
        return []
    reference = parse_reference(name)
    if reference.tag is not None or reference.digest is not None:
        return []
    return [
        (record, full)
        for record in catalog.visible()
        for full in record.tags
        if parse_reference(full).name == reference.name
    ]


class ImageArchive:
    """Yields the archive in chunks. `blob` returns the path of a digest in the store."""

    def __init__(self, blob: Callable[[str], Path], images: Sequence[ImageContent]) -> None:
        self._blob = blob
        self._images = images
        self.image_ids = [image.selected.record.id for image in images]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        images = self._images
        for name in ("blobs/", "blobs/sha256/"):
            yield _header(name, 0, kind=tarfile.DIRTYPE)
        times: dict[str, int] = {}
        for image in images:
            created = unix_seconds(image.created)
            blobs = (image.manifest.config, *image.manifest.layers)
            for digest in (image.selected.record.manifest, *(blob.digest for blob in blobs)):
                times[digest] = min(created, times.get(digest, created))
        for digest in sorted(times):
            async for data in _file_member(
                blob_path(digest), self._blob(digest), times[digest]
            ):
                yield data
        for name, content in (
            ("index.json", msgspec.json.encode(_index(images))),
            (
                "manifest.json",
                msgspec.json.encode([_manifest_entry(image, images) for image in images]),
            ),
            ("oci-layout", b'{"imageLayoutVersion":"1.0.0"}'),
        ):
            yield _header(name, len(content)) + content + _padding(len(content))
        yield bytes(2 * _BLOCK)  # the end of a tar file


def _index(images: Iterable[ImageContent]) -> _Index:
    return _Index(
        schemaVersion=2,
        mediaType=documents.OCI_INDEX,
        manifests=tuple(
            Descriptor(
                digest=image.selected.record.manifest,
                size=image.size,
                media_type=image.media_type,
                annotations={_FULL_NAME: tag, _SHORT_NAME: tag.rpartition(":")[2]}
                if tag
                else None,
            )
            for image in images
            for tag in image.selected.tags or ("",)
        ),
    )


def _manifest_entry(image: ImageContent, all_images: Sequence[ImageContent]) -> _ManifestEntry:
    parent = image.selected.record.parent
    return _ManifestEntry(
        parent=parent
        if any(other.selected.record.id == parent for other in all_images)
        else "",
        config=blob_path(image.manifest.config.digest),
        repo_tags=tuple(familiar(tag) for tag in image.selected.tags) or None,
        layers=tuple(blob_path(layer.digest) for layer in image.manifest.layers),
    )


async def _file_member(name: str, path: Path, modified_at: int) -> AsyncIterator[bytes]:
    content = await open_in_thread(lambda: path.open("rb"))
    try:
        size = await asyncio.to_thread(lambda: path.stat().st_size)
        yield _header(name, size, modified_at=modified_at)
        while data := await asyncio.to_thread(content.read, _CHUNK):
            yield data
        yield _padding(size)
    finally:
        content.close()


def _header(name: str, size: int, kind: bytes = tarfile.REGTYPE, modified_at: int = 0) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.type, member.mtime = size, kind, max(0, modified_at)
    member.mode = 0o755 if kind == tarfile.DIRTYPE else 0o644
    return member.tobuf(tarfile.GNU_FORMAT)  # supports sizes of 8 GiB and more


def _padding(size: int) -> bytes:
    return bytes(-size % _BLOCK)
