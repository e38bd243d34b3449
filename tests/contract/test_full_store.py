"""A store that reaches its quota accepts writes again after maintenance; real and simulated."""

import asyncio
import random

import pytest

from manager.store import kv
from manager.store.feed import Feed
from manager.store.maintenance import Maintenance
from manager.store.memory import Memory
from shoal.model import errors
from shoal.model.ids import NodeID
from tests.contract.test_kv import put
from tests.controllers import run_controller
from tests.polling import any_result, until


async def fill(store: kv.KV, lease: int, size: int = 500_000) -> None:
    """Fill the store. etcd checks the quota against its file's size of up to 0.1 s ago."""
    for number in range(100_000_000 // size):
        await put(store, b"large/%d" % number, b"x" * size, lease)


async def test_full_store_accepts_deletes_and_recovers_after_maintenance(
    small_store: kv.KV,
) -> None:
    """It accepts writes after compaction, defragmentation and clearing the alarm."""
    lease = (await small_store.lease_grant(60)).id
    with pytest.raises(kv.NoSpace):
        await fill(small_store, lease)
    status = await small_store.status()
    assert status.full == (status.member,)
    for refused in (put(small_store, b"small"), small_store.lease_grant(60)):
        with pytest.raises(errors.ResourceExhausted):
            await refused
    assert await small_store.lease_keepalive(lease)
    gone = await small_store.txn((), (kv.DeleteRange(kv.Prefix(b"large/")),))
    before = (await small_store.usage()).file
    await small_store.compact(gone.revision)
    await small_store.defragment()
    usage = await small_store.usage()
    assert usage.file < before / 2
    assert usage.file < usage.quota
    await small_store.disarm(status.member)
    await put(small_store, b"small")
    assert (await small_store.status()).full == ()


@pytest.mark.alone  # etcd counts the pages when the leases of `compact` expire
async def test_compaction_frees_pages_without_further_writes(
    small_store: kv.KV,
) -> None:
    for number in range(10):
        await put(small_store, b"large/%d" % number, b"x" * 500_000)
    gone = await small_store.txn((), (kv.DeleteRange(kv.Prefix(b"large/")),))
    await small_store.compact(gone.revision)
    await until(small_store.usage, lambda usage: usage.data <= 1_000_000, 20, pause=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("size", [50_000, 500_000])
@pytest.mark.parametrize("removed_first", [True, False])
async def test_maintenance_makes_a_full_store_writable_again(
    small_store: kv.KV, *, removed_first: bool, size: int
) -> None:
    """A manager's maintenance is enough, whether data is removed before or after its check.

    The values are large and take the file well past its quota, so that copying it frees
    nothing.
    """
    lease = (await small_store.lease_grant(60)).id
    with pytest.raises(kv.NoSpace):
        await fill(small_store, lease, size)
    memory = Memory()
    feed = Feed(small_store, memory, random.Random(1))
    upkeep = Maintenance(small_store, memory, NodeID("m1"), lambda: None, lambda: 1 << 40)
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        feeding = group.create_task(feed.run())
        await feed.ready()
        if not removed_first:
            for _ in range(3):  # copying the file may make enough room by itself
                await upkeep.check()
        gone = await small_store.txn((), (kv.DeleteRange(kv.Prefix(b"large/")),))
        await memory.wait_for(gone.revision)
        running = group.create_task(
            run_controller("store maintenance", small_store, memory, lambda _: upkeep.reconcile)
        )
        await taken(small_store)
        running.cancel()
        feeding.cancel()


async def taken(store: kv.KV) -> None:
    """Return once the store accepts a large value."""
    await until(
        lambda: put(store, b"large/again", b"x" * 500_000),
        any_result,
        seconds=None,
        pause=0.05,
        ignoring=kv.NoSpace,
    )
