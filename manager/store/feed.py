"""Fills memory from the store: reads all keys once, then follows a watch.

A watch may end or miss history. So the feed resumes from the last revision + 1, and rereads all
keys after a compaction and every ten minutes; differences become ordinary events. It watches
the whole keyspace, because every revision, even one that only changes the election or a lease,
must advance memory's revision: read barriers wait for it.
"""

import asyncio
from collections.abc import Iterator
from random import Random

import structlog

from manager.store.election import leader_of
from manager.store.keys import AUDIT, LEADER_KEY, ROOT
from manager.store.kv import KV, Compacted, KeyValue, Prefix, WatchResponse, pages
from manager.store.memory import KEPT_PREFIXES, Entry, Memory
from shoal.common.aio.backoff import Backoff
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

RELIST_SECONDS = 600.0
_EVENTS_AT_ONCE = 100
BACKOFF = Backoff(first=0.05, factor=2.0, cap=2.0, jitter=0.2)


class Feed:
    """Keeps a `Memory` in sync with the store."""

    def __init__(self, kv: KV, memory: Memory, rng: Random) -> None:
        self._kv = kv
        self._memory = memory
        self._rng = rng
        self._listed = asyncio.Event()

    async def ready(self) -> None:
        """Return once memory has the complete state for the first time."""
        await self._listed.wait()

    async def run(self) -> None:
        """Read and watch until cancelled."""
        delays = BACKOFF.delays(self._rng)
        while True:
            try:
                await self._list()
                await self._follow()
                delays = BACKOFF.delays(self._rng)
            except Compacted as error:
                _log.info("store history compacted, reading all keys again", reason=str(error))
            except Unavailable as error:
                _log.warning("store unavailable", reason=str(error))
                await asyncio.sleep(next(delays))

    async def _list(self) -> None:
        entries: list[Entry] = []
        revision = 0
        async for page in pages(self._kv, Prefix(ROOT.encode())):
            revision = revision or page.revision
            entries.extend(_entry(kv) for kv in page.kvs)
        leader = await self._kv.range(LEADER_KEY, revision=revision)
        async with self._memory.changing:
            self._memory.set_leader(leader_of(leader.kvs[0]) if leader.kvs else None)
            self._memory.reset(entries, revision)
            self._memory.audit_revision = revision
        self._listed.set()

    async def _follow(self) -> None:
        """Apply watch events until the next periodic reload of all keys."""
        until = monotonic() + RELIST_SECONDS
        delays = BACKOFF.delays(self._rng)
        while True:
            reached = self._memory.revision
            try:
                async with asyncio.timeout_at(until):
                    await self._watch()
            except TimeoutError:
                return
            except Unavailable as error:
                _log.info("store watch broken, resuming", reason=str(error))
                if self._memory.revision > reached:
                    delays = BACKOFF.delays(self._rng)
                await asyncio.sleep(next(delays))

    async def _watch(self) -> None:
        start = self._memory.revision + 1
        async with self._kv.watch(Prefix(b""), start_revision=start) as watch:
            async for response in watch:
                for part in parts_of(response):
                    async with self._memory.changing:
                        self._apply(part)
                    if len(part.events) >= _EVENTS_AT_ONCE:
                        await asyncio.sleep(0)

    def _apply(self, response: WatchResponse) -> None:
        entries = []
        for event in response.events:
            key = event.kv.key
            if key.startswith(KEPT_PREFIXES):
                entries.append(_entry(event.kv, deleted=event.deleted))
            elif key == LEADER_KEY:
                self._memory.set_leader(None if event.deleted else leader_of(event.kv))
            elif key.startswith(AUDIT.encode()):
                self._memory.audit_revision = response.revision
        self._memory.apply(entries, response.revision)


def parts_of(response: WatchResponse) -> Iterator[WatchResponse]:
    """Split a large response at revision boundaries, to avoid blocking the event loop."""
    events, start = response.events, 0
    for end in range(_EVENTS_AT_ONCE, len(events)):
        revision = events[end - 1].kv.mod_revision
        if end - start >= _EVENTS_AT_ONCE and events[end].kv.mod_revision != revision:
            yield WatchResponse(revision, events[start:end])
            start = end
    yield WatchResponse(response.revision, events[start:])


def _entry(kv: KeyValue, *, deleted: bool = False) -> Entry:
    return Entry(kv.key.decode(), None if deleted else kv.value, kv.mod_revision)
