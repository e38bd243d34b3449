"""Runs a step that several stages or builds share only once.

Running a step twice yields two images with different timestamps. The next build would pick one,
rebuild the steps based on the other, and needlessly restart services.
"""

import asyncio
from collections.abc import Hashable
from weakref import WeakValueDictionary

from agent.build.builder.request import BuildRequest
from agent.images.image_maker import Draft

_MAX_GROUPS = 20


class SharedSteps:
    """The steps shared between this host's builds."""

    def __init__(self) -> None:
        self._locks = WeakValueDictionary[Hashable, asyncio.Lock]()
        self._groups: dict[Hashable, dict[str, str]] = {}

    def lock(self, scope: Hashable, draft: Draft) -> asyncio.Lock:
        """Return the lock to hold from a step's cache lookup until its image exists."""
        return self._locks.setdefault((scope, draft.base, draft.cache_key), asyncio.Lock())

    def fresh(self, request: BuildRequest) -> dict[str, str]:
        """Map cache keys to image IDs for steps this build's group already rebuilt."""
        if not request.group:
            return {}
        found = self._groups.setdefault((request.confined, request.group), {})
        while len(self._groups) > _MAX_GROUPS:
            del self._groups[next(iter(self._groups))]
        return found
