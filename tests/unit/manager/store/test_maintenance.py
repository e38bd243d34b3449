"""A store that fills up: members defragment in turn, and a full store accepts writes again."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import override

import pytest

from manager.store import kv
from manager.store.codec import decode
from manager.store.keys import usage_key
from manager.store.maintenance import CHECK_SECONDS, MEASURE_SECONDS, Maintenance
from manager.store.raft_log import KEPT_ENTRIES, MIN_HEAP_BYTES, SNAPSHOT_ENTRIES, RaftLog
from manager.store.usage_readings import IDLE_SECONDS
from shoal.common.aio.concurrent import alongside
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.problems.store_usage import MIB, StoreUsage
from tests.controllers import run_controller
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV
from tests.unit.manager.store.simulated_store import ManagerStore, simulated_store

pytestmark = pytest.mark.looptime

QUOTA = 32 * MIB
COPYING_SECONDS = 0.5


class Slow(SimulatedKV):
    """A member that needs a while to copy its file. All members write to the same list."""

    def __init__(
        self, server: SimulatedEtcd, member: int, diary: list[tuple[str, int]]
    ) -> None:
        super().__init__(server, member)
        self._diary = diary

    @override
    async def defragment(self) -> None:
        leads = "leader" if (await self.status()).leader == self.member else "follower"
        self._diary.append((f"{leads} begins", self.member))
        await asyncio.sleep(COPYING_SECONDS)
        await super().defragment()
        self._diary.append(("ends", self.member))


@asynccontextmanager
async def kept(made: ManagerStore, *members: int) -> AsyncIterator[list[tuple[str, int]]]:
    """Run `Maintenance` for these members; the first leads the Raft group."""
    diary: list[tuple[str, int]] = []
    for member in members:
        made.etcd.members[member] = kv.Member(member, f"m{member}", (f"http://m{member}",))
    lease = (await made.kv.lease_grant(3600)).id if not made.etcd.files.full else None

    async def maintain(member: int) -> None:
        store, node = Slow(made.etcd, member, diary), NodeID(f"m{member}")
        work = Maintenance(store, made.memory, node, lambda: lease, lambda: 1 << 40)
        await run_controller("store maintenance", store, made.memory, lambda _: work.reconcile)

    async with asyncio.TaskGroup() as group:
        running = [group.create_task(maintain(member)) for member in members]
        yield diary
        for task in running:
            task.cancel()


async def fill(made: ManagerStore, size: int) -> None:
    """Create keys of half a megabyte, and remove some of them."""
    for number in range(size // 500_000):
        await made.kv.txn((), (kv.Put(b"large/%03d" % number, b"x" * 500_000),))


async def clear(made: ManagerStore) -> None:
    await made.kv.txn((), (kv.DeleteRange(kv.Prefix(b"large/")),))


async def test_members_are_defragmented_one_at_a_time_with_leader_last() -> None:
    async with simulated_store() as made:
        made.etcd.files.quota = QUOTA
        await fill(made, 29 * MIB)
        async with kept(made, 1, 2, 3) as diary:
            await clear(made)
            await asyncio.sleep(60)
        begun = [(what, member) for what, member in diary if what != "ends"]
        assert [what for what, _ in begun] == ["follower begins"] * 3
        assert begun[-1][1] == 1
        assert [what == "ends" for what, _ in diary] == [False, True] * 3
        assert made.etcd.leader != 1
        assert all(made.etcd.files.size(member) < MIB for member in (1, 2, 3))


async def test_no_defragmentation_under_heavy_writes() -> None:
    """Copying takes longest then, and the leases of the member's manager would end."""
    async with simulated_store() as made:
        await fill(made, 100 * MIB)
        await clear(made)
        await made.kv.compact(made.etcd.state.revision)  # all of its pages are free
        async with kept(made, 1) as diary:
            for _ in range(40):
                await made.kv.txn((), (kv.Put(b"busy", b"x" * 500_000),))
                await asyncio.sleep(0.3)
            assert diary == []
            await asyncio.sleep(4 * CHECK_SECONDS)
            assert diary != []


class CutOff(Slow):
    """A former Raft leader that still takes itself for the leader, and may be far behind."""

    @override
    async def range(self, select: kv.Selector, **options) -> kv.RangeResult:
        if not options.get("serializable"):
            raise Unavailable("request timed out")
        return await super().range(select, **options)


async def test_member_that_cannot_catch_up_is_not_defragmented() -> None:
    """It may get the leader's snapshot meanwhile, which corrupts etcd before 3.5.23."""
    async with simulated_store() as made:
        made.etcd.files.quota = QUOTA
        with pytest.raises(kv.NoSpace):
            await fill(made, 40 * MIB)
        await clear(made)
        await asyncio.sleep(1)
        diary: list[tuple[str, int]] = []
        store = CutOff(made.etcd, 1, diary)
        work = Maintenance(store, made.memory, NodeID("m1"), lambda: None, lambda: 1 << 40)
        with pytest.raises(Unavailable):
            await work.check()
        assert diary == []


async def test_full_store_accepts_writes_again_after_maintenance() -> None:
    async with simulated_store() as made:
        made.etcd.files.quota = QUOTA
        with pytest.raises(kv.NoSpace):
            await fill(made, 40 * MIB)
        await clear(made)
        assert made.etcd.files.full
        async with kept(made, 1, 2, 3):
            await asyncio.sleep(30)
            assert not made.etcd.files.full
            for member in (1, 2, 3):
                await made.etcd.client(member).txn((), (kv.Put(b"one", b"x" * 500_000),))


async def test_store_full_of_live_keys_recovers_after_deletions() -> None:
    async with simulated_store() as made:
        made.etcd.files.quota = QUOTA
        while not made.etcd.files.full:
            try:
                await made.kv.txn(
                    (), (kv.Put(b"large/%d" % made.etcd.state.revision, b"x" * 60_000),)
                )
            except kv.NoSpace:
                break
        async with kept(made, 1):
            await asyncio.sleep(10)
            with pytest.raises(kv.NoSpace):
                await made.kv.txn((), (kv.Put(b"more", b"x" * 60_000),))
            await clear(made)
            await asyncio.sleep(10)
            assert not made.etcd.files.full


async def test_space_alarm_of_another_member_is_cleared_at_startup() -> None:
    async with simulated_store() as made, kept(made, 1, 2):
        made.etcd.files.full = {2}
        await asyncio.sleep(10)
        assert not made.etcd.files.full


async def test_member_usage_is_published_to_all_managers() -> None:
    async with simulated_store() as made:
        made.etcd.files.quota = QUOTA
        await fill(made, 27 * MIB)
        async with kept(made, 1):
            await asyncio.sleep(2 * CHECK_SECONDS)
            there = await made.kv.range(usage_key("m1").encode())
            assert 0.8 < decode(there.kvs[0].value, StoreUsage).fullness < 0.9
            await clear(made)
            await asyncio.sleep(6 * CHECK_SECONDS)
            assert made.memory.store_usages[NodeID("m1")].fullness < 0.1


class Grown(SimulatedKV):
    """A member with memory and log sizes that the test sets. It counts writes and readings."""

    heap = 10 * MIB
    log = 0
    entries = 0
    readings = 0

    @override
    async def usage(self) -> StoreUsage:
        self.readings += 1
        return StoreUsage(quota=QUOTA, file=0, data=0, heap=self.heap, log=self.log)

    @override
    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        self.entries += 1
        return await super().txn(compares, success, failure)


async def moved(log: RaftLog, store: Grown) -> bool:
    """Whether a check writes empty entries."""
    store.entries = 0
    await log.check()
    assert store.entries == 0 or store.entries >= SNAPSHOT_ENTRIES + KEPT_ENTRIES
    return store.entries > 0


@pytest.mark.slow
async def test_raft_log_is_advanced_when_etcd_memory_grows() -> None:
    async with simulated_store() as made:
        store = Grown(made.etcd)
        log = RaftLog(store, made.memory)
        before = made.etcd.state.revision
        assert not await moved(log, store)
        store.heap = 2 * MIN_HEAP_BYTES
        assert await moved(
            log, store
        )  # the log may have large entries from before this manager
        assert not await moved(log, store)  # the rest of the memory is needed
        for _ in range(3):  # other writes go on, so that the memory never shrinks
            store.log += MIN_HEAP_BYTES
            assert await moved(log, store)
        assert made.etcd.state.revision == before


@pytest.mark.slow
async def test_raft_log_is_advanced_again_after_etcd_restarts() -> None:
    async with simulated_store() as made:
        store = Grown(made.etcd)
        store.heap, store.log = 2 * MIN_HEAP_BYTES, 10 * MIN_HEAP_BYTES
        log = RaftLog(store, made.memory)
        assert await moved(log, store)
        store.log = 1000
        assert await moved(log, store)
        assert not await moved(log, store)


@pytest.mark.parametrize("controller", ["store maintenance", "raft log"])
async def test_metrics_of_an_idle_store_are_read_rarely(controller: str) -> None:
    async with simulated_store() as made:
        store = Grown(made.etcd)
        work = (
            RaftLog(store, made.memory)
            if controller == "raft log"
            else Maintenance(store, made.memory, NodeID("m1"), lambda: None, lambda: 1 << 40)
        )
        run = run_controller(controller, store, made.memory, lambda _: work.reconcile)
        async with alongside(run):
            await asyncio.sleep(IDLE_SECONDS / 2)
            assert store.readings == 1
            await asyncio.sleep(IDLE_SECONDS)
            assert store.readings == 2
            await fill(made, MIB)
            await asyncio.sleep(MEASURE_SECONDS)
            assert store.readings == 3
