"""Keeps the build cache within an age and a size, as `docker builder prune` would.

The steps of a finished build go with its image. Those of a failed build belong to no image.
"""

import asyncio
from collections.abc import Callable
from datetime import timedelta

import structlog

from agent.build.builder.cache.pruning import PruneRules
from agent.build.builder.cache.usage import BuildCacheUsage
from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

MAX_AGE = timedelta(days=30)
DISK_SHARE = 0.1
"""How much of its disk the build cache may take."""
MIN_AGE = timedelta(hours=3)
"""Newer records are kept at any size: a running build may still need them."""
CHECK_SECONDS = 24 * 3600.0
"""Measuring the caches visits each of their files."""


class OldBuildCaches:
    """Prunes the build cache once a day. `disk_bytes` returns the size of its disk."""

    def __init__(
        self, cache: BuildCacheUsage, disk_bytes: Callable[[], int], *, is_on: bool
    ) -> None:
        self._is_on = is_on
        self._cache = cache
        self._disk_bytes = disk_bytes
        self._due = monotonic()

    async def check(self) -> None:
        if not self._is_on or monotonic() < self._due:
            return
        self._due = monotonic() + CHECK_SECONDS
        limit = int(DISK_SHARE * await asyncio.to_thread(self._disk_bytes))
        too_large = PruneRules(unused_for=MIN_AGE, max_used_space=limit)
        for rules in (PruneRules(unused_for=MAX_AGE), too_large):
            for record in await self._cache.prune(rules):
                _log.info("old build cache deleted", cache=record.description)
