"""Reads the manifests and configs of remote images, for `remote_cache`."""

import hashlib
from collections.abc import AsyncIterator
from typing import Protocol

from agent.build.builder.cache.remote_cache import CachedImage
from agent.images import manifest as documents
from agent.images.manifest import Descriptor
from agent.images.platforms import Platform, is_same
from agent.images.registry.content_encoding import decoded
from agent.images.registry.errors import RegistryError, pull_error
from agent.images.registry.repository import Repository
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.image_reference import Reference

_MAX_IMAGES = 200
_BUILDKIT_CACHE = "application/vnd.buildkit.cacheconfig.v0"
_BUILDKIT_INLINE_CACHE = b'"moby.buildkit.cache.v0":'
_FOREIGN_CACHE = (
    "BuildKit has written this cache, and its format is not supported: the steps are built"
    " again, and --cache-to writes a cache that can be read"
)


class ImageSource(Protocol):
    """A source of remote images. Errors are `ClusterError`s."""

    async def manifest(self, name: str) -> bytes: ...

    async def config(self, digest: str) -> bytes: ...

    def layer(self, layer: Descriptor) -> AsyncIterator[bytes]: ...


class RepositorySource:
    """Images in a repository."""

    def __init__(self, repository: Repository, reference: Reference) -> None:
        self._repository = repository
        self._reference = reference

    async def manifest(self, name: str) -> bytes:
        try:
            return await self._repository.manifest(name)
        except RegistryError as error:
            raise pull_error(self._reference, error) from error

    async def config(self, digest: str) -> bytes:
        try:
            return await self._repository.config(digest)
        except RegistryError as error:
            raise pull_error(self._reference, error) from error

    async def layer(self, layer: Descriptor) -> AsyncIterator[bytes]:
        found = hashlib.sha256()
        try:
            async with self._repository.blob(layer) as response:
                async for chunk in decoded(response):
                    found.update(chunk)
                    yield chunk
        except RegistryError as error:
            raise pull_error(self._reference, error) from error
        if layer.digest != f"sha256:{found.hexdigest()}":
            raise InvalidArgument(f"wrong digest: layer {layer.digest} is damaged")


async def read_images(source: ImageSource, name: str, platform: Platform) -> list[CachedImage]:
    """Return the image with a name or digest, or all images of an index for a platform."""
    parsed = documents.parse_manifest(await source.manifest(name))
    parts = parsed.manifests if isinstance(parsed, documents.Index) else (parsed.config,)
    if any(part.media_type == _BUILDKIT_CACHE for part in parts):
        raise Unimplemented(_FOREIGN_CACHE)
    manifests = [parsed]
    if isinstance(parsed, documents.Index):
        # Skip other platforms; such entries may be attestations instead of images.
        digests = [
            entry.digest
            for entry in parsed.manifests
            if entry.platform is not None and is_same(entry.platform, platform)
        ]
        if len(digests) > _MAX_IMAGES:
            raise InvalidArgument(f"{name} has more than {_MAX_IMAGES} images")
        manifests = [
            documents.parse_manifest(await source.manifest(digest)) for digest in digests
        ]
    found = []
    for manifest in manifests:
        if isinstance(manifest, documents.Index):
            continue
        content = await source.config(manifest.config.digest)
        if _BUILDKIT_INLINE_CACHE in content:
            raise Unimplemented(_FOREIGN_CACHE)
        documents.check_image(manifest, content)
        config = documents.parse_config(content)
        found.append(CachedImage(config=config, layers=manifest.layers, read=source.layer))
    return found
