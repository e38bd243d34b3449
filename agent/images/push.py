"""Pushes images of the store to registries: `docker push`.

Layers that are stored uncompressed, such as those of loaded archives, are compressed with gzip
for the push. Blobs are hard-linked into a working directory, so that an image may be removed
while it is pushed.
"""

import asyncio
import os
import zlib
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import IO

import msgspec

from agent.images import manifest as documents
from agent.images.image import Image, Progress, platform_of
from agent.images.manifest import Descriptor
from agent.images.manifest_formats import with_one_format
from agent.images.on_disk.blobs import digest_of_file
from agent.images.progress import wait_for_retry, wait_reporter
from agent.images.pull.downloads import OnProgress
from agent.images.registry import errors
from agent.images.registry.errors import RegistryError
from agent.images.registry.repository import Repository, open_repository
from agent.images.store import ImageStore
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.outbound.credential_helpers import helper_for
from shoal.model.errors import InvalidArgument, NotFound, Unavailable
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.formats.registry_auth import RegistryAuth

_ATTEMPTS = 5
_MOUNT_ATTEMPTS = 3
_PARALLEL_UPLOADS = 3
_CHUNK = 1 << 20
_COMPRESSION_LEVEL = 6
_GZIP_FORMAT = 31  # `wbits` of zlib


class Pushed(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest that a tag points to after the push."""

    tag: str
    digest: str
    size: int


class Pusher:
    """Pushes images of one store."""

    def __init__(self, store: ImageStore) -> None:
        self._store = store
        self._compressed: dict[str, Descriptor] = {}  # by digest of the uncompressed layer

    def tags(self, reference: Reference) -> list[Reference]:
        """Return the tags to push: the given one, or all of the repository."""
        if reference.digest is not None:
            raise InvalidArgument("cannot push a digest reference")
        owned = self._store.tags(reference.name)
        if not owned:
            raise NotFound(
                f"An image does not exist locally with the tag: {reference.familiar_name}"
            )
        if reference.tag is None:
            return owned
        if reference not in owned:
            raise NotFound(f"tag does not exist: {reference.familiar}")
        return [reference]

    async def push(
        self,
        reference: Reference,
        auth: RegistryAuth | None,
        progress: OnProgress,
    ) -> Pushed:
        """Push one tag. Afterwards the image is also known by the digest of its manifest."""
        image = self._store.find(reference.full)
        pushed = await self.push_images(reference, [image], auth, progress)
        digests = (f"{reference.name}@{pushed.digest}",)
        await self._store.add_names(image.id, (reference.full,), digests, moves_tags=False)
        return pushed

    async def push_images(
        self,
        reference: Reference,
        images: Sequence[Image],
        auth: RegistryAuth | None,
        progress: OnProgress,
    ) -> Pushed:
        """Push images under one tag; several images are combined in an index."""
        await self._store.names.check_push(reference.tagged().full)
        for image in images:
            for diff_id in image.layers:
                progress(Progress(status="Preparing", layer=diff_id[7:19]))
        settings, on_wait = self._store.registries, wait_reporter(reference.domain, progress)
        async with (
            self._store.temporary_directory() as work,
            open_repository(reference, auth, settings, on_wait, for_push=True) as repository,
        ):
            try:
                contents = []
                for number, image in enumerate(images):
                    directory = work / str(number)
                    directory.mkdir()
                    sources = mount_sources(reference, image, self._store.list())
                    upload = _Upload(
                        self._store,
                        repository,
                        directory,
                        self._compressed,
                        sources,
                        progress=progress,
                    )
                    contents.append(await self._push(repository, directory, image, upload))
                content = contents[0]
                if len(images) != 1:
                    content = await _put_manifests(repository, images, contents)
                digest = documents.digest_of(content)
                await self._store.names.check_push(reference.tagged().full, digest)
                await repository.put_manifest(reference.tag or "", content)
            except RegistryError as error:
                helper = helper_for(reference.domain, settings.credential_helpers)
                raise errors.push_error(
                    reference, error, helper, has_credentials=auth is not None
                ) from error
        return Pushed(tag=reference.tag or "", digest=digest, size=len(content))

    async def _push(
        self, repository: Repository, work: Path, image: Image, upload: _Upload
    ) -> bytes:
        """Push an image's blobs and return the manifest for the registry."""
        manifest, _ = self._store.manifest_and_config(image.id)
        await asyncio.to_thread(link_blobs, self._store, image.manifest_digest, manifest, work)
        content = await asyncio.to_thread((work / image.manifest_digest[7:]).read_bytes)
        layers = await upload.layers(
            manifest.layers, [diff_id[7:19] for diff_id in image.layers]
        )
        if not await repository.has_blob(manifest.config.digest):
            await upload.blob(manifest.config)
        if layers == manifest.layers:
            return content  # as it was pulled, so it keeps its digest
        # COMPAT(stored 0.2): Builds before 0.3 mixed the formats in one manifest.
        return with_one_format(_with_layers(content, layers))


def mount_sources(
    target: Reference, image: Image, local: Iterable[Image]
) -> dict[str, list[str]]:
    """Map each layer to the repositories that the registry could mount it from.

    These are the repositories that local images were pulled from or pushed to, newest first.
    """
    found: dict[str, list[str]] = {diff_id: [] for diff_id in image.layers}
    for other in sorted(local, key=lambda each: each.tagged_at, reverse=True):
        for name in map(parse_reference, other.repo_digests):
            if name.domain == target.domain and name.path != target.path:
                for diff_id in found.keys() & other.layers:
                    found[diff_id].append(name.path)
    return {
        diff_id[7:19]: list(dict.fromkeys(paths))[:_MOUNT_ATTEMPTS]
        for diff_id, paths in found.items()
    }


async def _put_manifests(
    repository: Repository, images: Sequence[Image], manifests: Sequence[bytes]
) -> bytes:
    """Upload the manifests, and return an index of them."""
    for manifest in manifests:
        await repository.put_manifest(documents.digest_of(manifest), manifest)
    return index_of(images, manifests)


def index_of(images: Sequence[Image], manifests: Sequence[bytes]) -> bytes:
    """Return an index of images."""
    return documents.compose_index(
        [
            Descriptor(
                digest=documents.digest_of(manifest),
                size=len(manifest),
                media_type=documents.media_type_of(manifest),
                platform=platform_of(image),
            )
            for image, manifest in zip(images, manifests, strict=True)
        ]
    )


class _Upload:
    """Uploads the blobs of one image. Progress is shown under the layers' diff ids."""

    def __init__(
        self,
        store: ImageStore,
        repository: Repository,
        work: Path,
        compressed: dict[str, Descriptor],
        sources: Mapping[str, Sequence[str]],
        *,
        progress: OnProgress,
    ) -> None:
        self._store = store
        self._repository = repository
        self._work = work
        self._compressed = compressed
        self._sources = sources
        self._on_progress = progress

    async def layers(
        self, layers: Sequence[Descriptor], layer_names: Sequence[str]
    ) -> tuple[Descriptor, ...]:
        """Upload the missing layers. Return the descriptors of all layers in the repository."""
        slots, uploaded = asyncio.Semaphore(_PARALLEL_UPLOADS), dict[str, Descriptor]()

        async def upload(layer: Descriptor, name: str) -> None:
            async with slots:
                uploaded[layer.digest] = await self._layer(layer, name)

        pairs = {
            layer.digest: (layer, name) for layer, name in zip(layers, layer_names, strict=True)
        }
        await run_all(upload(*pair) for pair in pairs.values())
        return tuple(uploaded[layer.digest] for layer in layers)

    async def _layer(self, layer: Descriptor, name: str) -> Descriptor:
        if layer.urls:
            self._on_progress(Progress(status="Skipped foreign layer", layer=name))
            return layer
        uncompressed = layer
        layer = self._compressed.get(uncompressed.digest, uncompressed)
        if await self._repository.has_blob(layer.digest):
            self._on_progress(Progress(status="Layer already exists", layer=name))
            return layer
        # A registry cannot detect damage: compression would give it a valid digest.
        await self._store.require_whole([uncompressed.digest], self._work)
        if uncompressed.media_type.endswith(".tar"):
            layer = self._compressed[uncompressed.digest] = await compress(
                uncompressed, self._work
            )
            if await self._repository.has_blob(layer.digest):
                self._on_progress(Progress(status="Layer already exists", layer=name))
                return layer
        for source in self._sources.get(name, ()):
            if await self._repository.mount_blob(layer.digest, source):
                self._on_progress(Progress(status=f"Mounted from {source}", layer=name))
                return layer
        self._on_progress(Progress(status="Pushing", layer=name, total=layer.size))
        await self.blob(layer, name)
        self._on_progress(Progress(status="Pushed", layer=name))
        return layer

    async def blob(self, blob: Descriptor, name: str = "") -> None:
        """Upload a blob, retrying after connection or registry failures."""
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                # Close the file here: aiohttp does not if the connection breaks.
                with (self._work / blob.digest[7:]).open("rb") as file:
                    body = partial(self._content, file, blob, name)
                    await self._repository.upload_blob(blob.digest, blob.size, body)
            except (Unavailable, RegistryError) as error:
                is_final = isinstance(error, RegistryError) and not error.is_temporary
                if is_final or attempt == _ATTEMPTS:
                    raise
                await wait_for_retry(attempt, name, self._on_progress)
            else:
                return

    async def _content(
        self, file: IO[bytes], blob: Descriptor, name: str
    ) -> AsyncIterator[bytes]:
        sent = file.seek(0)
        while chunk := await uninterrupted(asyncio.to_thread(file.read, _CHUNK)):
            yield chunk
            sent += len(chunk)
            if name and sent < blob.size:
                self._on_progress(
                    Progress(status="Pushing", layer=name, current=sent, total=blob.size)
                )


def link_blobs(
    store: ImageStore, digest: str, manifest: documents.Manifest, work: Path
) -> None:
    """Hard-link the manifest with this digest and all its blobs into a directory."""
    layers = (layer.digest for layer in manifest.layers)
    for blob in {digest, manifest.config.digest, *layers}:
        os.link(store.blob_path(blob), work / blob[7:])


async def compress(layer: Descriptor, work: Path) -> Descriptor:
    """Compress a layer in the directory `work`. The same layer always gives the same digest."""
    compressed = work / f"{layer.digest[7:]}.gz"
    compressor = zlib.compressobj(_COMPRESSION_LEVEL, wbits=_GZIP_FORMAT)

    def compress_chunk() -> bool:
        chunk = source.read(_CHUNK)
        target.write(compressor.compress(chunk) if chunk else compressor.flush())
        return bool(chunk)

    with (work / layer.digest[7:]).open("rb") as source, compressed.open("w+b") as target:
        while await uninterrupted(asyncio.to_thread(compress_chunk)):
            pass  # one chunk at a time, so that a push can be cancelled
        target.seek(0)
        digest = await uninterrupted(asyncio.to_thread(digest_of_file, target))
        size = target.tell()
    compressed.rename(work / digest[7:])
    suffix = ".gzip" if layer.media_type == documents.DOCKER_LAYER else "+gzip"
    return Descriptor(digest=digest, size=size, media_type=layer.media_type + suffix)


def _with_layers(manifest: bytes, layers: Sequence[Descriptor]) -> bytes:
    document = msgspec.json.decode(manifest)
    return msgspec.json.encode({**document, "layers": layers}, order="sorted")
