"""Exports one image as blob files or an archive, in a given format and with any tags."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from agent.images import manifest as documents
from agent.images.archive_writer import ImageArchive, ImageContent, SelectedImage
from agent.images.image import Image
from agent.images.layer_archives import read_chunks, write_layer
from agent.images.manifest import Descriptor, Manifest
from agent.images.manifest_formats import ManifestFormat, reformat
from agent.images.on_disk.catalog import ImageRecord
from agent.images.push import compress, link_blobs
from agent.images.store import ImageStore
from shoal.common.linux.synced_files import write_synced


class PackedImage(msgspec.Struct, frozen=True):
    """An image whose blobs are files in a directory, named by their digests in hex."""

    manifest: Manifest
    described: Descriptor


class SingleImageArchive(msgspec.Struct, frozen=True):
    """An exported image: the archive's chunks and the descriptor of its manifest."""

    chunks: ImageArchive
    manifest: Descriptor


async def packed_image(
    store: ImageStore, image: Image, wanted: ManifestFormat, work: Path, *, is_compressed: bool
) -> PackedImage:
    """Put all blobs of an image into an empty directory. The caller has acquired the image."""
    manifest, _ = store.manifest_and_config(image.id)
    await asyncio.to_thread(link_blobs, store, image.manifest_digest, manifest, work)
    await store.require_whole((layer.digest for layer in manifest.layers), work)
    layers = {}
    for layer in {layer.digest: layer for layer in manifest.layers}.values():
        is_plain = layer.media_type.endswith(".tar")
        if is_compressed and is_plain:
            layers[layer.digest] = await compress(layer, work)
        elif not (is_compressed or is_plain or layer.urls):
            layers[layer.digest] = await _decompress(layer, work, store.max_archive_bytes)
    content = reformat(
        await asyncio.to_thread((work / image.manifest_digest[7:]).read_bytes),
        wanted,
        [layers.get(entry.digest, entry) for entry in manifest.layers],
    )
    digest = documents.digest_of(content)
    if digest != image.manifest_digest:  # that file is a link to the store's own
        await asyncio.to_thread(write_synced, work / digest[7:], content)
    return PackedImage(
        msgspec.json.decode(content, type=Manifest),
        Descriptor(
            digest=digest, size=len(content), media_type=documents.media_type_of(content)
        ),
    )


async def _decompress(layer: Descriptor, work: Path, limit: int) -> Descriptor:
    """Decompress a layer in the directory `work`."""
    file, chunks = work / "plain", read_chunks(work / layer.digest[7:])
    plain = await write_layer(chunks, file, limit, is_compressed=False)
    size = file.stat().st_size
    await asyncio.to_thread(file.rename, work / plain.blob[7:])
    kind = layer.media_type.rpartition(".tar")[0] + ".tar"
    return Descriptor(digest=plain.blob, size=size, media_type=kind)


@asynccontextmanager
async def image_archive(
    store: ImageStore,
    image: Image,
    tags: Sequence[str],
    wanted: ManifestFormat,
    *,
    is_compressed: bool,
) -> AsyncIterator[SingleImageArchive]:
    """Yield the archive of an image that the caller has acquired."""
    async with store.temporary_directory() as work:
        packed = await packed_image(store, image, wanted, work, is_compressed=is_compressed)
        described = packed.described
        selected = SelectedImage(
            ImageRecord(id=image.id, manifest=described.digest), tuple(tags)
        )
        content = ImageContent(
            selected, packed.manifest, described.size, described.media_type, image.created
        )
        archive = ImageArchive(lambda digest: work / digest[7:], [content])
        yield SingleImageArchive(archive, described)
