"""A backup shows one revision, also if the store's history is compacted meanwhile."""

import gzip
from random import Random
from typing import Any, override

import msgspec

from manager.backup.cluster.snapshot import Record, take_snapshot, write_records
from manager.store.kv import Put, RangeResult, Selector
from tests.builders import at
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV


class CompactedOnce(SimulatedKV):
    has_compacted = False

    @override
    async def range(self, select: Selector, **options: Any) -> RangeResult:
        page = await super().range(select, **options)
        if not self.has_compacted:
            self.has_compacted = True
            written = await self.txn((), (Put(b"00", b"new"), Put(b"99", b"new")))
            await self.compact(written.revision)
        return page


async def test_snapshot_restarts_after_compaction() -> None:
    kv = CompactedOnce(SimulatedEtcd(Random(1)))
    await write_records(kv, (Record(f"{number:02}", b"old") for number in range(100)))
    content = b"".join([chunk async for chunk in take_snapshot(kv, b"key", at(0))])
    _, *lines = gzip.decompress(content).splitlines()
    values = [msgspec.json.decode(line, type=Record).value for line in lines]
    assert values == [b"new", *[b"old"] * 98, b"new"]
