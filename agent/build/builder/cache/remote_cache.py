"""Remote build cache: images whose layers are fetched only for matching steps.

An image's history has the cache keys of its steps, so an image is the cache of its own build. A
matching step's image is recreated from its layers and history entries.
"""

from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Sequence,
)
from functools import partial

import msgspec
import structlog

from agent.images.image import HistoryEntry, Image, ImageDocument, next_step
from agent.images.image_maker import Draft, ImageMaker
from agent.images.layer_archives import read_chunks
from agent.images.manifest import Descriptor
from agent.images.store import ImageStore
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)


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
    """Looks up steps in remote images: exported ones, or those in another manager's store."""

    def __init__(
        self, maker: ImageMaker, images: Sequence[CachedImage], *, is_export: bool = True
    ) -> None:
        self._remake = partial(maker.remake, is_export=is_export)
        self._images = images

    async def find(self, parent: Image | None, draft: Draft) -> Image | None:
        """Return the cached image for running step `draft` on `parent`, or None."""
        for cached in self._images:
            history, diff_ids = cached.config.history or (), cached.config.rootfs.diff_ids or ()
            if not (step := find_step(history, diff_ids, parent, draft)):
                continue
            try:
                return await remake_step(
                    self._remake, parent, draft, step, cached.layers, cached.read
                )
            except ClusterError as error:  # a cache failure must not fail the build
                _log.warning("cached layer not available", reason=str(error))
        return None


async def read_stored(images: ImageStore, layer: Descriptor) -> AsyncIterator[bytes]:
    """Yield a layer of the store; raise LostBlob rather than build with a damaged one."""
    await images.require_whole([layer.digest])
    async for chunk in read_chunks(images.blob_path(layer.digest)):
        yield chunk


def find_step(
    history: Sequence[HistoryEntry], diff_ids: Sequence[str], parent: Image | None, draft: Draft
) -> Sequence[HistoryEntry]:
    """Return the entries of step `draft`, if an image has it directly after `parent`."""
    base_history = parent.history if parent is not None else ()
    base_layers = parent.layers if parent is not None else ()
    step = next_step(history, len(base_history))
    is_same = (
        step
        and step[-1].cache_key == draft.cache_key
        and history[: len(base_history)] == base_history
        and diff_ids[: len(base_layers)] == base_layers
        and len(base_layers) + _count_layers(step) <= len(diff_ids)
    )
    return step if is_same else ()


async def remake_step(
    remake: Callable[[Draft, Iterable[AsyncIterable[bytes]]], Awaitable[Image]],
    parent: Image | None,
    draft: Draft,
    step: Sequence[HistoryEntry],
    layers: Sequence[Descriptor],
    read: Callable[[Descriptor], AsyncIterable[bytes]],
) -> Image:
    """Recreate a step's image from the result of `find_step`, and all layers of that image."""
    entry, first = step[-1], len(parent.layers) if parent is not None else 0
    draft = msgspec.structs.replace(
        draft,
        created=entry.created or "",
        author=entry.author or "",
        comment=entry.comment or "",
    )
    return await remake(draft, map(read, layers[first : first + _count_layers(step)]))


def _count_layers(step: Sequence[HistoryEntry]) -> int:
    return sum(not entry.empty_layer for entry in step)
