"""`--cache-to`: writes the images of a build's stages into a registry or a client's directory.

The images' histories identify the steps, so they suffice as a cache (`cache_import`).
"""

import asyncio
from collections.abc import Sequence
from functools import partial

import msgspec

from agent.build.buildkit.cache_options import INLINE, REGISTRY, CachePlace
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.progress import BuildProgress
from agent.images import manifest as documents
from agent.images.image import Image
from agent.images.manifest import Descriptor
from agent.images.manifest_formats import ManifestFormat
from agent.images.progress import run_with_progress
from agent.images.push import Pusher, index_of
from agent.images.single_image_archive import packed_image
from agent.images.store import ImageStore
from shoal.common.linux.synced_files import write_synced
from shoal.model.errors import ClusterError


class CacheExporter:
    """Exports this host's images as a build cache."""

    def __init__(self, images: ImageStore, pusher: Pusher) -> None:
        self._images = images
        self._pusher = pusher

    async def export(
        self,
        place: CachePlace,
        images: Sequence[Image],
        session: ClientSession,
        progress: BuildProgress,
    ) -> dict[str, str]:
        """Export the images and return the client's metadata; ClusterError if writing fails."""
        if place.kind == INLINE:
            return {}  # the image itself is the cache: it always includes its history
        facts = {}
        try:
            if place.kind == REGISTRY:
                progress.start("exporting cache to registry")
                auth = await session.credentials(place.reference.domain)
                push = partial(self._pusher.push_images, place.reference, images, auth)
                await run_with_progress(push, progress.pull_progress)
            else:
                progress.start("exporting cache to client directory")
                index = await self._write_directory(place, images, session)
                facts["cache.manifest"] = msgspec.json.encode(index).decode()
        except ClusterError as error:
            progress.finish(error=str(error))
            if not place.is_optional:
                raise
        progress.finish()
        return facts

    async def _write_directory(
        self, place: CachePlace, images: Sequence[Image], session: ClientSession
    ) -> Descriptor:
        blobs = session.blobs(f"local:{place.place}")
        manifests = []
        for image in images:
            async with self._images.temporary_directory() as work:
                packed = await packed_image(
                    self._images, image, ManifestFormat(is_oci=True), work, is_compressed=True
                )
                await blobs.write_image(packed, work)
                manifests.append((work / packed.described.digest[7:]).read_bytes())
        index = index_of(images, manifests)
        digest = documents.digest_of(index)
        async with self._images.temporary_directory() as work:
            await asyncio.to_thread(write_synced, work / "index", index)
            await blobs.write(digest, work / "index")
        return Descriptor(digest=digest, size=len(index), media_type=documents.OCI_INDEX)
