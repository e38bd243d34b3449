"""Remote build cache: images whose layers are fetched only for matching steps.

An image's history has the cache keys of its steps, so an image is the cache of its own build. A
matching step's image is recreated from the layer and the history entry.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Sequence
from pathlib import Path

import msgspec
import structlog

from agent.images.image import Image, ImageDocument
from agent.images.manifest import Descriptor
from agent.images.new_image import Draft, ImageMaker
from shoal.common.aio.uninterrupted import open_in_thread
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)
_CHUNK = 1 << 20


class CachedImage(msgspec.Struct, frozen=True, kw_only=True):
    """A remote image used as build cache.

    Attributes:
        layers: one for each diff ID in the configuration.
        read: yields the content of a layer. Raises `ClusterError` if it is unavailable, or at
            the end on a digest mismatch.
    """

    config: ImageDocument
    layers: tuple[Descriptor, ...]
    read: Callable[[Descriptor], AsyncIterable[bytes]]


class RemoteCache:
    """Looks up steps in remote images."""

    def __init__(self, maker: ImageMaker, images: Sequence[CachedImage]) -> None:
        self._maker = maker
        self._images = images

    async def find(self, parent: Image | None, draft: Draft) -> Image | None:
        """Return the cached image for running step `draft` on `parent`, or None."""
        for cached in self._images:
            if not _has_step(cached.config, parent, draft):
                continue
            try:
                return await self._make(cached, parent, draft)
            except ClusterError as error:  # a cache failure must not fail the build
                _log.warning("cached layer not available", reason=str(error))
        return None

    async def _make(self, cached: CachedImage, parent: Image | None, draft: Draft) -> Image:
        length = len(parent.history) if parent is not None else 0
        entry = (cached.config.history or ())[length]
        draft = msgspec.structs.replace(
            draft,
            created=entry.created or "",
            author=entry.author or "",
            comment=entry.comment or "",
        )
        if entry.empty_layer:
            return await self._maker.make(draft, None)
        layer = cached.layers[len(parent.layers) if parent is not None else 0]
        return await self._maker.make(draft, cached.read(layer))


async def read_chunks(file: Path) -> AsyncIterator[bytes]:
    """Yield the chunks of a local layer."""
    with await open_in_thread(lambda: file.open("rb")) as content:
        while chunk := await asyncio.to_thread(content.read, _CHUNK):
            yield chunk


def _has_step(cached: ImageDocument, parent: Image | None, draft: Draft) -> bool:
    """Whether `cached` has `parent`'s history, followed by the step `draft`."""
    history, layers = cached.history or (), cached.rootfs.diff_ids or ()
    base_history = parent.history if parent is not None else ()
    base_layers = parent.layers if parent is not None else ()
    return (
        len(history) > len(base_history)
        and history[len(base_history)].cache_key == draft.cache_key
        and history[: len(base_history)] == base_history
        and layers[: len(base_layers)] == base_layers
    )
