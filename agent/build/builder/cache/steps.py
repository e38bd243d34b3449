"""The build cache: finds the image that an earlier build made with the same step.

The cache has no storage of its own: it consists of the intermediate images of builds, which
record their parent and step. Pulled and loaded images record neither. If `--cache-from` names
such an image, its history is compared instead, and the matching step's image is recreated from
the source's layers.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from agent.build.builder.cache.manager_caches import ManagerCaches
from agent.build.builder.cache.remote_cache import (
    RemoteCache,
    find_step,
    read_stored,
    remake_step,
)
from agent.build.builder.cache.step_keys import key_of_image, keys_of_draft
from agent.images.image import Image
from agent.images.image_maker import Draft, ImageMaker
from agent.images.on_disk.blobs import LostBlob
from agent.images.store import ImageStore
from shoal.model.errors import NotFound


class BuildCache:
    """Looks up cached results for the steps of one build stage.

    Args:
        images: the store to search.
        maker: creates images from a source's layers.
        sources: the `--cache-from` images; if not None, only their steps can match.
        remote: finds steps in remote images.
        managers: finds steps on other managers, unless there are `sources`.
        fresh: with `--no-cache`, the only steps that can match (`SharedSteps.fresh`).
    """

    def __init__(
        self,
        images: ImageStore,
        maker: ImageMaker,
        sources: Sequence[Image] | None,
        remote: RemoteCache | None = None,
        managers: ManagerCaches | None = None,
        *,
        fresh: dict[str, str] | None = None,
    ) -> None:
        self._images = images
        self._maker = maker
        self._sources = sources
        self._remote = remote
        self._managers = managers if sources is None else None
        self._fresh = fresh

    async def find(
        self, parent: Image | None, draft: Draft, *, is_constant: bool = False
    ) -> Image | None:
        """Return the newest cached image for this step and parent image, or None.

        A step that `is_constant` always gives the same result, so `--no-cache` does not rerun
        it. Acquire the image before the next `await`, or a prune may delete it.
        """
        found = await self._search(parent, draft, is_constant=is_constant)
        if found is None:
            return None
        own = found.layers[len(parent.layers) if parent is not None else 0 :]
        if own and not await self._images.can_reuse(found, own):
            return None
        return found if self._images.can_acquire(found.id) else None

    async def _search(
        self, parent: Image | None, draft: Draft, *, is_constant: bool
    ) -> Image | None:
        if self._fresh is not None and not is_constant:
            image_id = self._fresh.get(keys_of_draft(draft)[0])
            with suppress(NotFound):
                return self._images.find(image_id) if image_id else None
            return None
        found = await asyncio.to_thread(self._find_built, draft)
        if self._managers is not None:
            found = await self._managers.find(parent, draft, found)
        if found is None:
            found = await self._find_in_history(parent, draft)
        if found is None and self._remote is not None:
            found = await self._remote.find(parent, draft)
        return found

    def add(self, draft: Draft, image: Image) -> None:
        """Record the result of a step that has just run."""
        if self._fresh is not None:
            self._fresh[keys_of_draft(draft)[0]] = image.id

    def _find_built(self, draft: Draft) -> Image | None:
        keys = keys_of_draft(draft)
        built = (image for image in self._images.list() if image.built_at or image.parent)
        children = [image for image in built if image.parent == draft.base]
        for image in sorted(children, key=lambda each: each.built_at, reverse=True):
            if self._is_allowed(image) and key_of_image(image) in keys:
                return image
        return None

    def _is_allowed(self, image: Image) -> bool:
        """Whether `--cache-from` is unset, or names this image or one built on it."""
        return self._sources is None or any(_is_built_on(s, image) for s in self._sources)

    async def _find_in_history(self, parent: Image | None, draft: Draft) -> Image | None:
        """Find the step in a `--cache-from` image's history; recreate its image if needed."""
        length = len(parent.history) if parent is not None else 0
        for source in self._sources or ():
            if not (step := find_step(source.history, source.layers, parent, draft)):
                continue
            if len(source.history) == length + len(step):
                return source
            self._sources = [source]  # later steps must come from the same image
            with suppress(LostBlob):  # it is reported, and the step runs again
                manifest, _ = self._images.manifest_and_config(source.id)
                read = partial(read_stored, self._images)
                remake = partial(self._maker.remake, is_export=True)
                return await remake_step(remake, parent, draft, step, manifest.layers, read)
        return None


def _is_built_on(image: Image, base: Image) -> bool:
    """Whether an image's layers and history start with those of `base`."""
    return (
        image.layers[: len(base.layers)] == base.layers
        and image.history[: len(base.history)] == base.history
    )
