"""The content of images on disk: blobs and unpacked layers, and deleting unused ones."""

import asyncio
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from agent.disk.state_files import empty
from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.blobs import BlobStore
from agent.images.catalog import ImageRecord
from agent.images.from_records import make_image
from agent.images.image import Image
from agent.images.in_use import Leases
from agent.images.layers import LayerStore, OnLayer
from agent.images.settings import ImageSettings
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.errors import InvalidArgument


class ImageContent:
    """Stores blobs and layers by digest; `ImageStore` handles names, records and locking."""

    def __init__(self, root: Path, settings: ImageSettings) -> None:
        self.tmp = root / "tmp"
        self.blobs = BlobStore(root / "blobs")
        self.layers = LayerStore(
            root / "layers", self.tmp, self.blobs, settings.layers, settings.parallel_layers
        )
        self.leases = Leases()
        # By stored manifest. Each removal needs all, so a smaller cache would never hit.
        self._layer_blobs: dict[str, tuple[str, ...]] = {}

    def prepare(self) -> None:
        """Create the directories, and delete unfinished work. Blocking."""
        empty(self.tmp)
        self.blobs.prepare()
        self.layers.prepare()

    async def add(
        self, incoming: IncomingImage, diff_ids: tuple[str, ...], on_unpacked: OnLayer
    ) -> None:
        """Store an image's blobs, then unpack its layers. The caller holds a lease on them."""
        await self.layers.adopt(incoming.written)  # first: its one sync also covers the blobs
        await uninterrupted(asyncio.to_thread(self._add_blobs, incoming))
        await self.unpack(incoming.manifest, diff_ids, on_unpacked)
        if incoming.recipes:
            await uninterrupted(asyncio.to_thread(self.layers.add_recipes, incoming.recipes))

    def _add_blobs(self, incoming: IncomingImage) -> None:
        with tempfile.TemporaryDirectory(dir=self.tmp) as staging:
            self.blobs.add(incoming.documents.values(), incoming.staged, Path(staging))
        for layer in incoming.manifest.layers:
            if not self.blobs.has(layer.digest):
                raise InvalidArgument(f"layer {layer.digest} is missing from the image")

    async def unpack(
        self,
        manifest: documents.Manifest,
        diff_ids: tuple[str, ...],
        on_unpacked: OnLayer = lambda *_: None,
    ) -> None:
        blobs = dict(zip(diff_ids, manifest.layers, strict=True))
        await self.layers.ensure_unpacked(blobs, on_unpacked)

    def read_image(self, record: ImageRecord) -> Image:
        document = documents.parse_config(self.blobs.read(record.id))
        sizes = [self.layers.size(diff_id) for diff_id in document.rootfs.diff_ids or ()]
        return make_image(record, document, sizes)

    def manifest(self, digest: str) -> documents.Manifest:
        parsed = documents.parse_manifest(self.blobs.read(digest))
        if isinstance(parsed, documents.Index):
            raise InvalidArgument(f"{digest} is an index, not an image's manifest")
        return parsed

    def sweep(self, candidates: set[str], needed: Iterable[set[str]]) -> set[str]:
        """Delete candidates that are neither needed nor leased; return the deleted layers."""
        for digests in needed:
            if not (candidates := candidates - digests):
                break
        freed, unused = set(), {digest for digest in candidates if digest not in self.leases}
        for digest in unused:
            self._layer_blobs.pop(digest, None)
            self.blobs.delete(digest)
            if self.layers.has(digest):
                freed.add(digest)
            self.layers.delete(digest)
        if unused:
            self.layers.delete_recipes(unused)
        return freed

    def digests_of(self, record: ImageRecord, image: Image) -> set[str]:
        """Return the digests of an image's blobs, and its diff ids."""
        blobs = {blob for digest in record.manifests for blob in self._blobs_of(digest)}
        return {*record.manifests, record.id, *record.indexes, *blobs, *image.layers}

    def _blobs_of(self, manifest: str) -> tuple[str, ...]:
        if manifest not in self._layer_blobs:
            if not self.blobs.has(manifest):  # older versions keep only one of an image
                return ()
            layers = self.manifest(manifest).layers
            self._layer_blobs[manifest] = tuple(sys.intern(layer.digest) for layer in layers)
        return self._layer_blobs[manifest]
