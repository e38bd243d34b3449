"""`--cache-from`: reads images from a registry or a client's directory, as cache for a build.

Only manifests and configurations are read before the build; layers are fetched on demand.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack

from agent.build.builder.cache.cached_images import RepositorySource, read_images
from agent.build.builder.cache.remote_cache import CachedImage
from agent.build.buildkit.cache_options import REGISTRY, CachePlace
from agent.build.buildkit.client_blobs import ClientBlobs
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.progress import BuildProgress
from agent.images.manifest import Descriptor
from agent.images.platforms import Platform
from agent.images.registry.endpoints import RegistrySettings
from agent.images.registry.repository import open_repository
from shoal.model.errors import ClusterError


class _Directory:
    """Images in a directory on the client."""

    def __init__(self, blobs: ClientBlobs) -> None:
        self._blobs = blobs

    async def manifest(self, name: str) -> bytes:
        return await self._blobs.read_document(name)

    async def config(self, digest: str) -> bytes:
        return await self._blobs.read_document(digest)

    def layer(self, layer: Descriptor) -> AsyncIterator[bytes]:
        return self._blobs.read(layer.digest)


async def open_caches(
    stack: AsyncExitStack,
    places: Sequence[CachePlace],
    platform: Platform,
    session: ClientSession,
    registries: RegistrySettings,
    progress: BuildProgress,
) -> tuple[CachedImage, ...]:
    """Return the images of the given caches. Their layers are readable until `stack` closes.

    An unreadable cache is reported, but does not fail the build.
    """
    found: list[CachedImage] = []
    for place in places:
        progress.start(f"importing cache manifest from {place.place}")
        try:
            if place.kind == REGISTRY:
                reference = place.reference
                auth = await session.credentials(reference.domain)
                repository = await stack.enter_async_context(
                    open_repository(reference, auth, registries)
                )
                name = reference.digest or reference.tag or ""
                found += await read_images(
                    RepositorySource(repository, reference), name, platform
                )
            else:
                blobs = session.blobs(f"local:{place.place}")
                found += await read_images(_Directory(blobs), place.digest, platform)
        except ClusterError as error:
            progress.finish(error=str(error))
        else:
            progress.finish()
    return tuple(found)
