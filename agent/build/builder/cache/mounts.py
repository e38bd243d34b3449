"""The directories of `RUN --mount=type=cache`, which outlive builds, restarts and reboots.

A cache's key is derived from the step's options. Concurrent builds that must not share a cache
get separate caches with the same key. Commands write freely to these directories, so nothing
here follows symlinks in them. `agent.build.builder.run_mounts` mounts them. Copies of build
contexts are stored the same way, as caches of another kind.
"""

import asyncio
import os
import shutil
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Self
from weakref import WeakValueDictionary

import msgspec
import structlog

from agent.build.builder.cache.pruning import (
    CACHE_MOUNT,
    CacheUsage,
    PruneRules,
    caches_to_remove,
)
from agent.disk import state_files
from agent.disk.tree_sizes import TreeSizes
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_apps, caller_is_limited
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.random_values import new_hex_id
from shoal.model.dockerfile.run_options import Sharing

_log = structlog.get_logger(__name__)
_RECORD, _FILES = "cache.json", "files"
_CHANGING = "changing"
_UNFINISHED = ".unfinished"
_ID_LENGTH = 25
Fill = Callable[[Path], Awaitable[None]]
"""Fills the directory of a new cache."""


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    """A cache's stored metadata."""

    key: str
    description: str
    created_at: datetime
    last_used_at: datetime
    usage_count: int = 0
    kind: str = CACHE_MOUNT


class _Cache:
    """A cache. `users` counts the steps that mount it; `is_shared` is their sharing mode."""

    def __init__(self, directory: Path, record: _Record) -> None:
        self.directory = directory
        self.record = record
        self.users = 0
        self.is_shared = False
        self.is_inherited = False
        # steps that share the cache may finish at the same time
        self._saving = threading.Lock()

    @property
    def files(self) -> Path:
        return self.directory / _FILES

    def save(self) -> None:
        """Store the record. On a full disk the previous one is kept, which is harmless."""
        try:
            with self._saving:
                state_files.replace(self.directory / _RECORD, msgspec.json.encode(self.record))
        except OSError as error:
            _log.warning(
                "failed to store cache record", path=str(self.directory), reason=str(error)
            )


class CacheMounts:
    """All cache mounts of this host, below `directory`."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._directory = directory
        self._clock = clock
        self._caches: dict[str, _Cache] = {}
        self._creating = WeakValueDictionary[str, asyncio.Lock]()
        self._released = asyncio.Event()
        self._sizes = TreeSizes()

    async def open(self) -> Self:
        """Load the caches, and remove those that an earlier agent left unfinished."""
        found = await asyncio.to_thread(self._load)
        for directory in found:
            await _remove(directory)
        return self

    def _load(self) -> list[Path]:
        """Load the caches, and return the directories that are unusable."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        unusable = []
        for directory in self._directory.iterdir():
            try:
                record = read_json(directory / _RECORD, _Record)
            except (OSError, DamagedFile) as error:
                _log.warning("build cache is discarded", reason=str(error))
                unusable.append(directory)
                continue
            if directory.suffix == _UNFINISHED or os.path.lexists(directory / _CHANGING):
                unusable.append(directory)
            elif not os.path.isdir(directory / _FILES):
                _log.warning("build cache is discarded", reason=f"{directory} has no files")
                unusable.append(directory)
            else:
                self._caches[directory.name] = _Cache(directory, record)
                self._caches[directory.name].is_inherited = True
        return unusable

    @asynccontextmanager
    async def use(
        self,
        key: str,
        description: str,
        sharing: Sharing,
        fill: Fill | None = None,
        kind: str = CACHE_MOUNT,
    ) -> AsyncIterator[Path]:
        """Yield a cache's directory, creating and filling it if necessary.

        `shared` steps use the same directory concurrently. A `locked` step waits until the
        cache is free; a `private` step gets a separate cache instead. Deployers have their own
        caches, so they cannot write into admins' builds; so have those of each set of apps.
        """
        key = f"deployer:{key}" if caller_is_limited() else key
        key = _prefix_of(",".join(caller_apps())) + key if caller_apps() else key
        now = self._clock.now()
        new = _Record(
            key=key, description=description, created_at=now, last_used_at=now, kind=kind
        )
        cache = await self._take(new, sharing, fill)
        try:
            yield cache.files
        finally:
            cache.users -= 1
            cache.record = msgspec.structs.replace(cache.record, last_used_at=self._clock.now())
            released, self._released = self._released, asyncio.Event()
            released.set()
            if cache.directory.name in self._caches:
                await uninterrupted(asyncio.to_thread(cache.save))

    def is_first_use(self, files: Path) -> bool:
        """Whether a cache is from an earlier agent. True only at the first call for it."""
        cache = self._caches[files.parent.name]
        is_inherited, cache.is_inherited = cache.is_inherited, False
        return is_inherited

    @asynccontextmanager
    async def changing(self, files: Path) -> AsyncIterator[None]:
        """Guard a write to a private cache: discard the cache on an error or a crash."""
        cache = self._caches[files.parent.name]
        marker = cache.directory / _CHANGING
        try:
            marker.touch()
            yield
            marker.unlink()
        except BaseException:
            await self._discard(cache)
            raise

    async def _take(self, new: _Record, sharing: Sharing, fill: Fill | None) -> _Cache:
        key = new.key
        lock = self._creating.setdefault(key, asyncio.Lock())
        while True:
            released = self._released
            async with lock:  # if two steps find no cache, only one creates it
                caches = [known for known in self._caches.values() if known.record.key == key]
                cache = _choose(caches, sharing)
                if cache is None and not (caches and sharing == "locked"):
                    cache = await self._create(new, fill)
                if cache is not None:
                    cache.users += 1
                    cache.is_shared = sharing == "shared"
                    cache.record = msgspec.structs.replace(
                        cache.record,
                        usage_count=cache.record.usage_count + 1,
                        last_used_at=self._clock.now(),
                    )
                    return cache
            await released.wait()

    async def _create(self, record: _Record, fill: Fill | None) -> _Cache:
        name = new_hex_id()[:_ID_LENGTH]
        unfinished = _Cache(self._directory / f"{name}{_UNFINISHED}", record)
        try:
            await uninterrupted(asyncio.to_thread(unfinished.files.mkdir, parents=True))
            if fill is not None:
                await fill(unfinished.files)
            await uninterrupted(asyncio.to_thread(unfinished.save))
            cache = _Cache(self._directory / name, record)
            unfinished.directory.rename(cache.directory)
        except BaseException:
            await uninterrupted(_remove(unfinished.directory))
            raise
        self._caches[name] = cache
        return cache

    async def usage(self) -> list[CacheUsage]:
        """Return the caches with their sizes."""
        found = []
        for name, cache in tuple(self._caches.items()):
            size = await self._sizes.of(cache.files)
            record = cache.record
            usage = CacheUsage(
                id=name,
                description=record.description,
                size=size,
                created_at=record.created_at,
                last_used_at=record.last_used_at,
                usage_count=record.usage_count,
                in_use=cache.users > 0,
                kind=record.kind,
            )
            found.append(usage)
        return found

    def directories(self) -> dict[Path, bool]:
        """Return each cache's directory, and whether a build is using it."""
        return {cache.files: cache.users > 0 for cache in self._caches.values()}

    async def prune(self, rules: PruneRules) -> list[CacheUsage]:
        """Remove caches that no step uses, and return them."""
        usage = await self.usage()
        free = await self.free_bytes()
        chosen = caches_to_remove(usage, rules, self._clock.now(), free)
        return [cache for cache in chosen if await self.remove(cache.id)]

    async def free_bytes(self) -> int:
        return (await asyncio.to_thread(shutil.disk_usage, self._directory)).free

    async def trim(self, kind: str, count: int, age: timedelta) -> None:
        """Keep at most `count` caches of a kind, and remove those unused for `age`."""
        caches = [cache for cache in self._caches.values() if cache.record.kind == kind]
        caches.sort(key=lambda each: each.record.last_used_at, reverse=True)
        for number, cache in enumerate(caches):
            if number >= count or cache.record.last_used_at < self._clock.now() - age:
                await self.remove(cache.directory.name)

    async def remove_of(self, app: str) -> None:
        """Remove the unused caches of users who are limited to this one app."""
        for name, cache in list(self._caches.items()):
            if cache.record.key.startswith(_prefix_of(app)):
                await self.remove(name)

    async def remove(self, cache_id: str) -> bool:
        """Remove a cache unless it is missing or in use; return whether it was removed."""
        cache = self._caches.get(cache_id)
        return cache is not None and not cache.users and await self._discard(cache)

    async def _discard(self, cache: _Cache) -> bool:
        del self._caches[cache.directory.name]
        hidden = cache.directory.with_suffix(_UNFINISHED)
        cache.directory.rename(hidden)
        return await uninterrupted(_remove(hidden))


def _prefix_of(apps: str) -> str:
    return f"deployer of {apps}:"


def _choose(caches: Sequence[_Cache], sharing: Sharing) -> _Cache | None:
    """Choose a cache for a step; None if all are in use by others."""
    if sharing == "shared":
        for cache in caches:
            if cache.users and cache.is_shared:
                return cache
    return next((cache for cache in caches if not cache.users), None)


async def _remove(directory: Path) -> bool:
    """Remove a directory; return whether that worked. The next start retries.

    Uses `rm`, which handles any nesting depth.
    """
    command = ("rm", "-rf", "--one-file-system", "--", str(directory))
    async with child_process(
        *command, stderr=asyncio.subprocess.PIPE, stdin=asyncio.subprocess.DEVNULL
    ) as process:
        _, stderr = await process.communicate()
    if process.returncode:
        reason = stderr.decode(errors="replace").strip()[:500]
        _log.warning("failed to remove build cache", path=str(directory), reason=reason)
    return process.returncode == 0
