"""The read barrier: which callers share a read, and what happens without a leader."""

import asyncio
import random

import pytest

from manager.store import kv
from manager.store.read_barrier import NO_LEADER, ReadBarrier
from shoal.model import errors
from tests.doubles.simulated_store import Faults, SimulatedEtcd

pytestmark = pytest.mark.looptime


class CountingKV:
    """Counts the barrier's reads, each of which takes a while."""

    def __init__(self, server: SimulatedEtcd) -> None:
        self.store = server.client()
        self.reads = 0

    async def range(self, select: kv.Selector, *, count_only: bool = False) -> kv.RangeResult:
        self.reads += 1
        return await self.store.range(select, count_only=count_only)


@pytest.fixture
def server() -> SimulatedEtcd:
    return SimulatedEtcd(random.Random(1), Faults(request=(0.8, 0.8)))


@pytest.fixture
def counting(server: SimulatedEtcd) -> CountingKV:
    return CountingKV(server)


async def reached(revision: int) -> None:
    return None


async def test_callers_during_a_read_share_the_next_one(
    server: SimulatedEtcd, counting: CountingKV
) -> None:
    barrier = ReadBarrier(counting, reached)  # type: ignore[arg-type] # needs range alone
    async with asyncio.TaskGroup() as group:
        first = [group.create_task(barrier.wait()) for _ in range(3)]
        await asyncio.sleep(0.5)
        later = [group.create_task(barrier.wait()) for _ in range(3)]
        await asyncio.sleep(0.9)
        server.txn((), (kv.Put(b"a", b""),), ())
    assert {task.result() for task in first} == {1}
    assert {task.result() for task in later} == {2}
    assert counting.reads == 2


async def test_next_waiter_takes_over_a_cancelled_read(counting: CountingKV) -> None:
    barrier = ReadBarrier(counting, reached)  # type: ignore[arg-type] # needs range alone
    async with asyncio.TaskGroup() as group:
        reader = group.create_task(barrier.wait())
        sharer = group.create_task(barrier.wait())
        await asyncio.sleep(0.5)
        reader.cancel()
    assert sharer.result() == 1
    assert counting.reads == 2


async def test_missing_quorum_is_reported_after_the_timeout(server: SimulatedEtcd) -> None:
    server.quorum = False
    barrier = ReadBarrier(server.client(), reached)
    start = asyncio.get_running_loop().time()
    with pytest.raises(errors.Unavailable) as caught:
        await barrier.wait()
    assert str(caught.value) == NO_LEADER
    assert asyncio.get_running_loop().time() - start == pytest.approx(3.0)


async def test_leader_change_within_the_timeout_succeeds(
    server: SimulatedEtcd,
) -> None:
    server.quorum = False
    barrier = ReadBarrier(server.client(), reached)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(barrier.wait())
        await asyncio.sleep(0.7)
        server.quorum = True
    assert waiting.result() == 1


async def test_barrier_fails_if_memory_never_catches_up(server: SimulatedEtcd) -> None:
    async def never(revision: int) -> None:
        await asyncio.Event().wait()

    with pytest.raises(errors.Unavailable):
        await ReadBarrier(server.client(), never).wait()


async def test_hanging_read_is_retried(server: SimulatedEtcd) -> None:
    server.faults.request = (10.0, 10.0)
    barrier = ReadBarrier(server.client(), reached)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(barrier.wait())
        await asyncio.sleep(0.5)
        server.faults.request = (0.0, 0.0)
    assert waiting.result() == 1
