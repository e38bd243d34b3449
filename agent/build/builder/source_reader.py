"""Reads the sources of steps in threads, and caches their digests for later builds.

Otherwise a cached step would still read every file that it copies or mounts.
"""

import asyncio
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from agent.build.builder.sources import Source

T = TypeVar("T")
_MAX_READERS = 2
_MAX_ANSWERS = 500
_MAX_PATHS = 100_000


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a stage, an image or a context.

    Attributes:
        version: identifies the content; empty if unknown. An image's version is the same on all
            hosts.
    """

    root: Path
    version: str = ""


class SourceReader:
    """Reads sources for all builds of a host."""

    def __init__(self) -> None:
        self._limit = asyncio.Semaphore(_MAX_READERS)  # leaves threads for others
        self._answers: dict[Hashable, list[Source]] = {}  # least recently used first

    async def read(self, function: Callable[..., T], *arguments: Any) -> T:
        """Run a slow file-reading function in a thread."""
        async with self._limit:
            return await asyncio.to_thread(function, *arguments)

    async def find(
        self, origin: Origin, query: Hashable, find: Callable[[Path], list[Source]]
    ) -> list[Source]:
        """Run `find` on an origin's files, caching by origin version and `query`."""
        key = (origin.version, query)
        if key in self._answers:
            return self._answers.setdefault(key, self._answers.pop(key))
        found = await self.read(find, origin.root)
        if origin.version:
            self._answers[key] = found
            paths = sum(map(_count_paths, self._answers.values()))
            while paths > _MAX_PATHS or len(self._answers) > _MAX_ANSWERS:
                paths -= _count_paths(self._answers.pop(next(iter(self._answers))))
        return found


def _count_paths(sources: list[Source]) -> int:
    return sum(1 + len(source.selected or ()) + len(source.entries) for source in sources)
