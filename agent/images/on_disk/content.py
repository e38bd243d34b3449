"""The content of images on disk: blobs and unpacked layers, and deleting unused ones."""

import asyncio
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from agent.disk.state_files import empty
from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.image import Image
from agent.images.manifest_formats import ManifestFormat, reformat
from agent.images.on_disk.blobs import BlobStore, LostBlob
from agent.images.on_disk.catalog import ImageRecord
from agent.images.on_disk.damage_reports import DamageReports
from agent.images.on_disk.disk_usage import DiskUsage
from agent.images.on_disk.from_records import damaged_image, make_image
from agent.images.on_disk.in_use import Leases
from agent.images.on_disk.layers import LayerStore, OnLayer
from agent.images.on_disk.settings import ImageSettings
from agent.images.on_disk.steps import run_steps
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.host.damaged_files import DamagedFiles
from shoal.model.errors import InvalidArgument


class ImageContent:
    """Stores blobs and layers by digest; `LocalImages` handles names, records and locking."""

    def __init__(self, root: Path, settings: ImageSettings, damaged: DamagedFiles) -> None:
        self.tmp = root / "tmp"
        self.reports = DamageReports(damaged)
        self.blobs = BlobStore(root / "blobs", self.reports)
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

    def digests(self) -> set[str]:
        """Return the digests of all blobs, and the diff ids of all layers. Blocking."""
        return self.blobs.digests() | self.layers.diff_ids()

    def examine(self, records: Collection[ImageRecord]) -> None:
        """Find the damage that shows without reading layers, and report it. Blocking."""
        sizes: dict[str, int] = {}
        for record in records:
            for digest in (*record.manifests, *record.indexes):
                with suppress(LostBlob):
                    parsed = documents.parse_manifest(self.blobs.read(digest))
                    if isinstance(parsed, documents.Manifest):
                        self._remember(digest, parsed)
                        sizes |= {layer.digest: layer.size for layer in parsed.layers}
        for digest, size in sizes.items():
            self.blobs.check_size(digest, size)
        for record in records:
            self.rebuild_manifest(record)

    def rebuild_manifest(self, record: ImageRecord) -> None:
        """Write a lost manifest again, if Shoal composed it. Blocking."""
        if self.blobs.has(record.manifest):
            return
        with suppress(LostBlob, OSError):  # it stays lost, and is reported
            for content in self._possible_manifests(record.id):
                if documents.digest_of(content) == record.manifest:
                    with tempfile.TemporaryDirectory(dir=self.tmp) as staging:
                        self.blobs.add([content], {}, Path(staging))
                    return

    def _possible_manifests(self, image_id: str) -> Iterator[bytes]:
        diff_ids = documents.parse_config(self.blobs.read(image_id)).rootfs.diff_ids or ()
        config = documents.Descriptor(
            digest=image_id, size=self.blobs.size(image_id), media_type=documents.DOCKER_CONFIG
        )
        gzipped = self.layers.gzipped(diff_ids)
        without_plain = {key: blob for key, blob in gzipped.items() if not self.blobs.has(key)}
        for chosen in (without_plain, gzipped):
            pairs = [(diff_id, chosen.get(diff_id, diff_id)) for diff_id in diff_ids]
            layers = [documents.new_layer(*pair, self.blobs.size(pair[1])) for pair in pairs]
            composed = documents.compose_manifest(config, layers)
            yield composed
            yield reformat(composed, ManifestFormat(is_oci=True))

    def find_recipes(self, recipes: Collection[str]) -> dict[str, tuple[str, str]]:
        """Return the diff id and the blob for each known recipe. They may be gone. Blocking."""
        found = self.layers.find_recipes(recipes)
        not_plain = {diff_id for diff_id in found.values() if not self.blobs.has(diff_id)}
        gzipped = self.layers.gzipped(not_plain) if not_plain else {}
        return {key: (diff_id, gzipped.get(diff_id, diff_id)) for key, diff_id in found.items()}

    def lost_blobs(self, record: ImageRecord, manifest: str = "") -> list[str]:
        """Return the blobs that an image needs, but that are missing or known to be damaged."""
        manifest = manifest or record.manifest
        needed = dict.fromkeys((record.id, manifest, *self._blobs_of(manifest)))
        return [digest for digest in needed if not self.blobs.has(digest)]

    def lacking_blobs(self, records: Iterable[ImageRecord]) -> list[ImageRecord]:
        """Return the records that have `lost_blobs`. Faster than asking for each."""
        whole = self.blobs.whole_digests()
        return [
            record
            for record in records
            if not whole.issuperset(
                (record.id, record.manifest, *self._blobs_of(record.manifest))
            )
        ]

    def has_part(self, record: ImageRecord, digest: str) -> bool:
        """Whether an image needs a blob. It does without indexes and earlier manifests."""
        return digest in (
            record.id,
            record.manifest,
            *self._layer_blobs.get(record.manifest, ()),
        )

    async def check_blobs(self, digests: Iterable[str]) -> None:
        """Read these blobs, and set aside those that are damaged."""
        for digest in dict.fromkeys(digests):
            await run_steps(self.blobs.check(digest))

    async def add(
        self,
        incoming: IncomingImage,
        diff_ids: tuple[str, ...],
        on_unpacked: OnLayer,
        trusted: Collection[str],
    ) -> None:
        """Store an image's blobs, then unpack its layers. The caller holds a lease on them.

        A staged layer that the store has already is verified and repaired, unless its blob is
        in `trusted`.
        """
        staged = {digest: f for digest, f in incoming.staged.items() if digest not in trusted}
        known = {
            diff_id: blob
            for diff_id, blob in zip(diff_ids, incoming.manifest.layers, strict=True)
            if blob.digest in staged and self.layers.has(diff_id)
        }
        # Whoever links a stored blob into its work directory has checked it.
        await self.check_blobs(d for d, f in staged.items() if not self.blobs.is_linked(d, f))
        await self.layers.adopt(incoming.written)  # first: its one sync also covers the blobs
        await uninterrupted(asyncio.to_thread(self._add_blobs, incoming))
        await self.unpack(incoming.manifest, diff_ids, on_unpacked)
        for diff_id, blob in known.items():
            await self.layers.verify(diff_id, blob.digest)
        if incoming.gzipped:
            await uninterrupted(asyncio.to_thread(self.layers.add_gzipped, incoming.gzipped))
        if incoming.recipes:
            await uninterrupted(asyncio.to_thread(self.layers.add_recipes, incoming.recipes))

    def _add_blobs(self, incoming: IncomingImage) -> None:
        with tempfile.TemporaryDirectory(dir=self.tmp) as staging:
            self.blobs.add(incoming.documents.values(), incoming.staged, Path(staging))
        for layer in incoming.manifest.layers:
            if not self.blobs.has(layer.digest):
                raise LostBlob(self.blobs.path(layer.digest))
        self._remember(incoming.manifest_digest, incoming.manifest)

    async def unpack(
        self,
        manifest: documents.Manifest,
        diff_ids: tuple[str, ...],
        on_unpacked: OnLayer = lambda *_: None,
    ) -> None:
        blobs = dict(zip(diff_ids, manifest.layers, strict=True))
        await self.layers.ensure_unpacked(blobs, on_unpacked)

    async def directories(self, record: ImageRecord, image: Image) -> tuple[Path, ...]:
        """Unpack an image if needed; return its overlay directories, topmost first."""
        diff_ids = image.layers
        if image.is_damaged:  # a container that exists needs only the layers
            blobs = self.manifest(record.manifest).layers
            diff_ids = tuple([await self.layers.identify(blob.digest) for blob in blobs])
        if not all(map(self.layers.has, diff_ids)):
            await self.unpack(self.manifest(record.manifest), diff_ids)
        # Overlay refuses the same directory twice. The upper one hides the lower one anyway.
        return tuple(self.layers.path(diff_id) for diff_id in dict.fromkeys(reversed(diff_ids)))

    async def verify(
        self, record: ImageRecord, image: Image, only: Collection[str] | None = None
    ) -> dict[str, list[str]]:
        """Read an image, or `only` some layers. Return the repaired files by diff id.

        Damaged blobs are set aside, so `lost_blobs` tells what cannot be repaired here.
        """
        await self.check_blobs((record.id, *record.manifests, *record.indexes))
        await uninterrupted(asyncio.to_thread(self.rebuild_manifest, record))
        repaired = {}
        blobs = dict(zip(image.layers, self._blobs_of(record.manifest), strict=False))
        for diff_id, blob in blobs.items():
            if only is None or diff_id in only:
                with suppress(LostBlob):
                    await run_steps(self.blobs.require(blob))
                    if files := await self.layers.verify(diff_id, blob):
                        repaired[diff_id] = files
        return repaired

    async def changed_layers(
        self, record: ImageRecord, image: Image, blobs: Collection[str] | None = None
    ) -> list[str]:
        """Return the layers whose files or blob look changed; with `blobs`, only of those."""
        return [
            diff_id
            for diff_id, blob in zip(
                image.layers, self._blobs_of(record.manifest), strict=False
            )
            if (blobs is None or blob in blobs)
            and await self.layers.looks_changed(diff_id, blob)
        ]

    def read_image(self, record: ImageRecord) -> Image:
        try:
            document = documents.parse_config(self.blobs.read(record.id))
        except LostBlob:
            return damaged_image(record)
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
        mounted = self.layers.mounted(unused)  # by a container whose record or image is lost
        for digest in unused - mounted:
            self._layer_blobs.pop(digest, None)
            self.blobs.delete(digest)
            if self.layers.has(digest):
                freed.add(digest)
            self.layers.delete(digest)
        if unused:
            self.layers.delete_recipes(unused - mounted)
        return freed

    def digests_of(self, record: ImageRecord, image: Image) -> set[str]:
        """Return the digests of an image's blobs, and its diff ids."""
        blobs = {blob for digest in record.manifests for blob in self._blobs_of(digest)}
        return {*record.manifests, record.id, *record.indexes, *blobs, *image.layers}

    def disk_usage(
        self, images: Sequence[tuple[ImageRecord, Image]], measured: Mapping[str, int]
    ) -> DiskUsage:
        """Measure the blobs and layers of these images. Blocking."""
        parts = {record.id: self.digests_of(record, image) for record, image in images}
        sizes = dict.fromkeys(set[str]().union(*parts.values()), 0)
        for _, image in images:
            sizes.update(zip(image.layers, image.layer_sizes, strict=True))
        sizes |= {layer: size for layer, size in measured.items() if layer in sizes}
        for digest in sizes:
            with suppress(FileNotFoundError):  # it is only a diff id, or lost
                status = self.blobs.path(digest).lstat()
                sizes[digest] += min(status.st_size, status.st_blocks * 512)  # without holes
        return DiskUsage([image for _, image in images], parts, sizes)

    def knows_parts(self, record: ImageRecord, image: Image) -> bool:
        """Whether `digests_of` is complete: the documents that list the parts are not lost."""
        return not image.is_damaged and record.manifest in self._layer_blobs

    def _blobs_of(self, manifest: str) -> tuple[str, ...]:
        if manifest not in self._layer_blobs:
            # COMPAT(stored 0.1): Not only damage loses a blob: 0.1 kept only one manifest of an
            # image.
            with suppress(LostBlob):
                self._remember(manifest, self.manifest(manifest))
        return self._layer_blobs.get(manifest, ())

    def _remember(self, digest: str, manifest: documents.Manifest) -> None:
        self._layer_blobs[digest] = tuple(sys.intern(layer.digest) for layer in manifest.layers)
