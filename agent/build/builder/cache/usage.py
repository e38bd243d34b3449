"""The build cache as `buildx du` shows it and `buildx prune` removes it.

It consists of cache mounts, copies of contexts, and step images that no listed image depends
on: those of failed builds, and of builds that exported their results to the client.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from datetime import UTC, datetime

from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.cache.pruning import (
    STEP,
    CacheUsage,
    PruneRules,
    caches_to_remove,
    matches,
)
from agent.images.image import Image
from agent.images.store import ImageStore
from shoal.common.clock import Clock
from shoal.model.errors import Conflict, NotFound

_ID = slice(len("sha256:"), 32)


class BuildCacheUsage:
    """Lists and prunes this host's build cache records."""

    def __init__(self, caches: CacheMounts, images: ImageStore, clock: Clock) -> None:
        self._caches = caches
        self._images = images
        self._clock = clock

    async def usage(self, filters: Sequence[str] = ()) -> list[CacheUsage]:
        """Return the records that match the filters."""
        found = await self._caches.usage()
        disk = await self._images.disk_usage()
        for image_id, size in (await asyncio.to_thread(disk.unneeded_steps)).items():
            try:
                found.append(await self._describe(self._images.find(image_id), size))
            except NotFound, FileNotFoundError:
                continue  # removed meanwhile
        return await asyncio.to_thread(
            lambda: [record for record in found if matches(record, filters)]
        )

    async def prune(self, rules: PruneRules) -> list[CacheUsage]:
        """Remove records that no build uses, and return them."""
        usage, free = await self.usage(), await self._caches.free_bytes()
        chosen = await asyncio.to_thread(
            caches_to_remove, usage, rules, self._clock.now(), free
        )
        removed: list[CacheUsage] = []
        # A step can only be removed after its children.
        while gone := [record for record in reversed(chosen) if await self._remove(record)]:
            removed += gone
        return removed

    async def _describe(self, image: Image, size: int) -> CacheUsage:
        """Return a step's cache record, dated by blob mtime because of SOURCE_DATE_EPOCH."""
        made_at = self._clock.now()
        with contextlib.suppress(NotFound):  # its configuration was found damaged
            status = await asyncio.to_thread(self._images.blob_path(image.id).stat)
            made_at = datetime.fromtimestamp(status.st_mtime, UTC)
        return CacheUsage(
            id=image.id[_ID],
            description="".join(entry.created_by or "" for entry in image.history[-1:]),
            size=size,
            created_at=made_at,
            last_used_at=made_at,
            usage_count=1,
            in_use=self._images.is_used(image) and not self._images.has_children(image),
            kind=STEP,
        )

    async def _remove(self, part: CacheUsage) -> bool:
        if part.kind != STEP:
            return await self._caches.remove(part.id)
        try:
            image = self._images.find(f"sha256:{part.id}")
            if _is_listed(image) or self._images.is_used(image):
                return False
            await self._images.remove(image.id, prune_parents=False)
        except NotFound, Conflict:
            return False
        return True


def _is_listed(image: Image) -> bool:
    return not image.is_cache or bool(image.names)
