"""Limits the memory that etcd uses for its Raft log.

etcd keeps all entries since its last snapshot in memory, plus a few thousand earlier ones,
whatever their size. On a quiet cluster, deleted configs can so use memory for weeks, even
across restarts. When etcd's memory grows, this module writes no-op entries until every member
drops the large ones.
"""

import asyncio

import structlog

from manager.store.kv import KV, DeleteRange
from manager.store.memory import Memory
from manager.store.usage_readings import UsageReadings

_log = structlog.get_logger(__name__)

SNAPSHOT_ENTRIES = 10_000
"""Raft entries between snapshots, unless the cluster spec overrides it."""

KEPT_ENTRIES = 5_000
"""The number of entries before a snapshot that etcd keeps for slow members."""

MIN_HEAP_BYTES = 64 << 20
"""etcd's heap size below which the Raft log is not trimmed."""

MIN_LOG_BYTES = 32 << 20
"""Log growth required before the Raft log is trimmed again."""

CHECK_SECONDS = 20.0

_CONCURRENT_WRITES = 20
_PAUSE_SECONDS = 0.005
NO_KEY = b"nothing"


class RaftLog:
    """Trims etcd's Raft log if this manager's member is the Raft leader."""

    def __init__(self, store: KV, memory: Memory) -> None:
        self._store = store
        self._memory = memory
        self._readings = UsageReadings(memory)
        self._bytes_behind_snapshot: int | None = None  # the log's size when this last ran

    async def reconcile(self) -> float:
        if self._readings.is_due():
            revision = self._memory.revision
            await self.check()
            self._readings.note(revision)
        return CHECK_SECONDS

    async def check(self) -> None:
        """Flush large entries from etcd's in-memory Raft log, if its heap is large."""
        status = await self._store.status()
        if status.leader != status.member or status.full:
            return
        usage = await self._store.usage()
        if self._bytes_behind_snapshot is not None and usage.log < self._bytes_behind_snapshot:
            self._bytes_behind_snapshot = None  # etcd has restarted and read its log again
        if usage.heap < MIN_HEAP_BYTES or (
            self._bytes_behind_snapshot is not None
            and usage.log < self._bytes_behind_snapshot + MIN_LOG_BYTES
        ):
            return
        await self.write_empty_entries(SNAPSHOT_ENTRIES + KEPT_ENTRIES + _CONCURRENT_WRITES)
        self._bytes_behind_snapshot = usage.log
        _log.info("large Raft entries moved behind a snapshot", memory_before=usage.heap)

    async def write_empty_entries(self, entries: int) -> None:
        """Write no-op Raft entries, which do not even raise the revision."""
        for _ in range(0, entries, _CONCURRENT_WRITES):
            async with asyncio.TaskGroup() as group:
                for _ in range(_CONCURRENT_WRITES):
                    group.create_task(self._store.txn((), (DeleteRange(NO_KEY),)))
            await asyncio.sleep(_PAUSE_SECONDS)
