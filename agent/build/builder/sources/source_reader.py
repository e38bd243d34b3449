"""Reads the sources of steps in threads, and keeps their files' digests for later builds."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from agent.build.builder.sources.files import Source
from agent.build.builder.sources.known_files import KnownFiles
from shoal.common.aio.uninterrupted import uninterrupted

Find = Callable[[Path, KnownFiles], list[Source]]
_MAX_READERS = 2


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a stage, an image or a context.

    Attributes:
        version: identifies an image's content, on all hosts; empty for a context.
        load_known: returns the digests that earlier builds have taken. Blocking.
    """

    root: Path
    version: str = ""
    load_known: Callable[[], KnownFiles] = KnownFiles


class SourceReader:
    """Reads sources for all builds of a host."""

    def __init__(self) -> None:
        self._limit = asyncio.Semaphore(_MAX_READERS)  # leaves threads for others

    async def read[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Run a slow file-reading function in a thread."""
        async with self._limit:
            return await asyncio.to_thread(function, *arguments)

    async def find(self, origin: Origin, find: Find) -> list[Source]:
        """Run `find` on an origin's root and known files."""
        known = await asyncio.to_thread(origin.load_known)
        found = await self.read(find, origin.root, known)
        # After a cancelled build, the next one may change the context: save before that.
        await uninterrupted(asyncio.to_thread(known.try_to_save))
        return found
