"""The contract of `kv.KV`, checked with a real etcd and with the simulated one."""

import asyncio

import pytest

from manager.store import kv
from manager.store.read_barrier import ReadBarrier
from shoal.model import errors
from tests.polling import until


async def put(store: kv.KV, key: bytes, value: bytes = b"x", lease: int = 0) -> int:
    return (await store.txn((), (kv.Put(key, value, lease),))).revision


async def following(watch: kv.Watch, wanted: int) -> list[kv.WatchResponse]:
    """Collect watch responses until `wanted` events have arrived."""
    responses: list[kv.WatchResponse] = []
    async with asyncio.timeout(10):
        async for response in watch:
            responses.append(response)
            if sum(len(received.events) for received in responses) >= wanted:
                break
    return responses


async def test_put_is_readable_at_current_and_past_revisions(store: kv.KV, root: bytes) -> None:
    first = await put(store, root + b"a", b"1")
    second = await put(store, root + b"a", b"2")
    assert second == first + 1
    found = await store.range(root + b"a")
    assert found.kvs == (kv.KeyValue(root + b"a", b"2", first, second, 2),)
    assert (found.revision, found.count, found.more) == (second, 1, False)
    past = await store.range(root + b"a", revision=first)
    assert past.kvs == (kv.KeyValue(root + b"a", b"1", first, first, 1),)
    assert past.revision == second


async def test_recreated_key_has_a_new_create_revision(store: kv.KV, root: bytes) -> None:
    key = root + b"a"
    await put(store, key)
    gone = await store.txn((), (kv.DeleteRange(key),))
    assert gone.responses == (kv.Deleted(1),)
    again = await put(store, key)
    assert (await store.range(key)).kvs == (kv.KeyValue(key, b"x", again, again, 1),)


async def test_range_supports_prefix_span_limit_and_count(store: kv.KV, root: bytes) -> None:
    for name in (b"c", b"a", b"b"):
        await put(store, root + name)
    whole = await store.range(kv.Prefix(root))
    assert [entry.key for entry in whole.kvs] == [root + b"a", root + b"b", root + b"c"]
    counted = await store.range(kv.Prefix(root), count_only=True)
    assert (counted.kvs, counted.count) == ((), 3)
    cut = await store.range(kv.Prefix(root), limit=2)
    assert cut.kvs == whole.kvs[:2]
    assert (cut.count, cut.more) == (3, True)
    part = await store.range(kv.Span(root + b"b", root + b"c"))
    assert [entry.key for entry in part.kvs] == [root + b"b"]
    local = await store.range(kv.Prefix(root), serializable=True)
    assert local.count == 3
    everything = await store.range(kv.Prefix(b""), count_only=True)
    assert everything.count >= 3


async def test_all_pages_are_read_at_one_revision(store: kv.KV, root: bytes) -> None:
    for number in range(5):
        await put(store, root + b"%d" % number)
    seen: list[bytes] = []
    revisions = []
    async for page in kv.pages(store, kv.Prefix(root), size=2):
        await put(store, root + b"9 written meanwhile")
        revisions.append(page.revision)
        seen += [entry.key for entry in page.kvs]
    assert seen == [root + b"%d" % number for number in range(5)]
    assert revisions[0] == revisions[-1] - 2


async def test_missing_key_compares_as_revision_zero(store: kv.KV, root: bytes) -> None:
    missing = root + b"missing"
    for compare, contains in (
        (kv.ModRevisionIs(missing, 0), True),
        (kv.ModRevisionIs(missing, 3), False),
        (kv.CreateRevisionIs(missing, 0), True),
        (kv.CreateRevisionIs(missing, 3), False),
        (kv.ValueIs(missing, b""), False),
        (kv.CreateRevisionIs(kv.Prefix(missing), 0), True),
        (kv.CreateRevisionIs(kv.Prefix(missing), 3), False),
    ):
        assert (await store.txn((compare,), ())).succeeded is contains, compare


async def test_txn_compares_revisions_and_values(store: kv.KV, root: bytes) -> None:
    key = root + b"a"
    created = await put(store, key, b"1")
    changed = await put(store, key, b"2")
    for compare, contains in (
        (kv.ModRevisionIs(key, changed), True),
        (kv.ModRevisionIs(key, created), False),
        (kv.CreateRevisionIs(key, created), True),
        (kv.CreateRevisionIs(key, 0), False),
        (kv.ValueIs(key, b"2"), True),
        (kv.ValueIs(key, b"1"), False),
    ):
        assert (await store.txn((compare,), ())).succeeded is contains, compare


async def test_txn_can_require_an_empty_prefix(store: kv.KV, root: bytes) -> None:
    empty = kv.CreateRevisionIs(kv.Prefix(root + b"ref/"), 0)
    await put(store, root + b"ref0")
    assert (await store.txn((empty,), ())).succeeded
    await put(store, root + b"ref/x")
    refused = await store.txn(
        (empty,), (kv.Put(root + b"won", b""),), (kv.Get(root + b"ref/x"),)
    )
    assert not refused.succeeded
    (found,) = refused.responses
    assert isinstance(found, kv.RangeResult)
    assert [entry.key for entry in found.kvs] == [root + b"ref/x"]
    assert (await store.range(root + b"won")).count == 0


async def test_txn_has_one_revision_and_reads_its_own_writes(store: kv.KV, root: bytes) -> None:
    before = await put(store, root + b"old")
    result = await store.txn(
        (),
        (kv.Put(root + b"new", b"1"), kv.DeleteRange(root + b"old"), kv.Get(kv.Prefix(root))),
    )
    assert result.revision == before + 1
    written, deleted, got = result.responses
    assert (written, deleted) == (kv.Written(), kv.Deleted(1))
    assert isinstance(got, kv.RangeResult)
    assert [entry.key for entry in got.kvs] == [root + b"new"]
    assert got.kvs[0].mod_revision == result.revision
    nothing = await store.txn((), (kv.DeleteRange(root + b"nothing"),))
    assert (nothing.revision, nothing.responses) == (result.revision, (kv.Deleted(0),))


async def test_invalid_txn_is_rejected_and_writes_nothing(store: kv.KV, root: bytes) -> None:
    a, b = root + b"a", root + b"b"
    before = (await store.range(a)).revision
    many = tuple(kv.Put(root + b"%d" % number, b"") for number in range(kv.MAX_TXN_OPS + 1))
    for success in (
        (kv.Put(a, b""), kv.Put(a, b"")),
        (kv.Put(a, b""), kv.DeleteRange(a)),
        (kv.DeleteRange(kv.Prefix(root)), kv.Put(b, b"")),
        (kv.Put(b"", b""),),
        (kv.Put(a, b"x" * kv.MAX_REQUEST_BYTES),),
        (kv.Put(a, b"x" * 2 * kv.MAX_REQUEST_BYTES),),
        many,
    ):
        with pytest.raises(errors.InvalidArgument):
            await store.txn((), success)
    with pytest.raises(kv.LeaseNotFound):
        await store.txn((), (kv.Put(a, b""), kv.Put(b, b"", lease=77)))
    assert (await store.range(kv.Prefix(root))).count == 0
    assert (await store.range(a)).revision == before
    both = await store.txn((), (kv.Put(a, b""),), (kv.Put(a, b""),))
    assert both.succeeded
    twice = await store.txn((), (kv.DeleteRange(a), kv.DeleteRange(a)))
    assert twice.responses == (kv.Deleted(1), kv.Deleted(0))
    assert (await store.txn((), many[:-1])).succeeded


async def test_future_revision_is_refused(store: kv.KV, root: bytes) -> None:
    present = await put(store, root)
    with pytest.raises(errors.InvalidArgument):
        await store.range(root, revision=present + 100)


async def test_watch_from_a_past_revision_delivers_whole_txns(
    store: kv.KV, root: bytes
) -> None:
    start = await put(store, root + b"a", b"1")
    both = await store.txn(
        (), (kv.Put(root + b"b", b""), kv.DeleteRange(root + b"a"), kv.Put(b"else", b""))
    )
    await put(store, root + b"c")
    async with store.watch(kv.Prefix(root), start_revision=start) as watch:
        responses = await following(watch, 4)
        live = await store.txn(
            (), tuple(kv.Put(root + b"l%d" % number, b"") for number in range(3))
        )
        (response,) = await following(watch, 3)
    events = [event for earlier in responses for event in earlier.events]
    assert [(event.kv.key, event.deleted) for event in events] == [
        (root + b"a", False),
        (root + b"b", False),
        (root + b"a", True),
        (root + b"c", False),
    ]
    gone = events[2]
    assert gone.kv == kv.KeyValue(root + b"a", b"", 0, both.revision, 0)
    assert response.revision == live.revision
    assert len(response.events) == 3


@pytest.mark.slow
async def test_catching_up_watch_reports_only_delivered_revisions(
    store: kv.KV, root: bytes
) -> None:
    start = await put(store, root)
    async with asyncio.TaskGroup() as group:
        for part in range(25):
            group.create_task(_many(store, root + b"%d/" % part, 100))
    async with store.watch(kv.Prefix(root), start_revision=start) as watch:
        seen = start - 1
        for response in await following(watch, 2501):
            revisions = [event.kv.mod_revision for event in response.events]
            assert revisions == list(range(seen + 1, seen + 1 + len(revisions)))
            seen = revisions[-1]
            assert response.revision == seen


async def _many(store: kv.KV, root: bytes, count: int) -> None:
    for number in range(count):
        await put(store, root + b"%d" % number)


async def test_large_txn_arrives_in_one_response(store: kv.KV, root: bytes) -> None:
    start = (await store.range(root)).revision + 1
    for _ in range(2):
        await store.txn(
            (), tuple(kv.Put(root + b"%d" % number, b"y" * 1000) for number in range(3900))
        )
    async with store.watch(kv.Prefix(root), start_revision=start) as watch:
        responses = await following(watch, 7800)
    for response in responses:
        assert len(response.events) % 3900 == 0


async def test_watch_of_the_whole_keyspace_sees_every_revision(
    store: kv.KV, root: bytes
) -> None:
    start = (await store.range(root)).revision + 1
    async with store.watch(kv.Prefix(b""), start_revision=start) as watch:
        for number in range(3):
            await put(store, root + b"%d" % number)
        responses = await following(watch, 3)
    assert responses[-1].revision == start + 2


async def test_compacted_revisions_cannot_be_read_or_watched(store: kv.KV, root: bytes) -> None:
    first = await put(store, root + b"a", b"1")
    await put(store, root + b"a", b"2")
    present = await put(store, root + b"b")
    await store.compact(present)
    with pytest.raises(kv.Compacted):
        await store.compact(first)
    with pytest.raises(kv.Compacted):
        await store.range(root + b"a", revision=first)
    with pytest.raises(kv.Compacted) as caught:
        async with store.watch(kv.Prefix(root), start_revision=first) as watch:
            await following(watch, 1)
    assert caught.value.revision == present
    assert (await store.range(root + b"a", revision=present)).kvs[0].value == b"2"
    async with store.watch(kv.Prefix(root), start_revision=present) as watch:
        await put(store, root + b"c")
        responses = await following(watch, 2)
    keys = [event.kv.key for response in responses for event in response.events]
    assert keys == [root + b"b", root + b"c"]
    with pytest.raises(errors.InvalidArgument):
        await store.compact(present + 1000)


async def test_usage_reports_data_size_file_size_and_quota(store: kv.KV, root: bytes) -> None:
    await put(store, root + b"large", b"x" * 1_000_000)
    usage = await until(store.usage, lambda usage: usage.data >= 1_000_000, 10, pause=0.05)
    assert usage.quota == 4 << 30
    assert usage.data <= usage.file < usage.quota
    await store.txn((), (kv.DeleteRange(root + b"large"),))


async def test_leadership_moves_only_to_a_member(store: kv.KV, root: bytes) -> None:
    me = (await store.status()).member
    await store.move_leader(me)
    await store.disarm(me)
    with pytest.raises(errors.ClusterError):
        await store.move_leader(12345)


async def test_lease_expiry_deletes_its_keys_at_once(store: kv.KV, root: bytes) -> None:
    lease = await store.lease_grant(1)
    assert lease.ttl == 1
    revision = await put(store, root + b"a", lease=lease.id)
    await put(store, root + b"b", lease=lease.id)
    async with store.watch(kv.Prefix(root), start_revision=revision + 2) as watch:
        (response,) = await following(watch, 2)
    deleted = [event.kv.key for event in response.events if event.deleted]
    assert deleted == [root + b"a", root + b"b"]
    assert response.revision == (await store.range(root)).revision
    for gone in (
        store.lease_keepalive(lease.id),
        store.lease_revoke(lease.id),
    ):
        with pytest.raises(kv.LeaseNotFound):
            await gone


async def test_keepalive_extends_a_lease_and_revoke_deletes_its_keys(
    store: kv.KV, root: bytes
) -> None:
    lease = await store.lease_grant(1)
    await put(store, root + b"a", lease=lease.id)
    await put(store, root + b"let go", lease=lease.id)
    await put(store, root + b"let go")
    for _ in range(5):
        assert await store.lease_keepalive(lease.id) == 1
        await asyncio.sleep(0.5)
    assert (await store.range(root + b"a")).kvs[0].lease == lease.id
    await store.lease_revoke(lease.id)
    found = await store.range(kv.Prefix(root))
    assert [entry.key for entry in found.kvs] == [root + b"let go"]
    with pytest.raises(kv.LeaseNotFound):
        await store.lease_keepalive(lease.id)


async def test_status_and_member_list_describe_the_single_member(store: kv.KV) -> None:
    status = await store.status()
    assert status.leader == status.member
    assert status.db_size >= status.db_size_in_use >= 0
    assert not status.is_learner
    (member,) = await store.member_list()
    assert member.id == status.member
    await store.member_update(member.id, member.peer_urls)
    with pytest.raises(errors.NotFound):
        await store.member_remove(5)
    await store.defragment()


async def test_consecutive_member_changes_all_succeed(store: kv.KV) -> None:
    (member,) = await store.member_list()
    for _ in range(300):
        await store.member_update(member.id, member.peer_urls)
    assert await store.member_list() == (member,)


async def test_read_barrier_waits_for_the_latest_revision(store: kv.KV, root: bytes) -> None:
    waited: list[int] = []

    async def wait_for(revision: int) -> None:
        waited.append(revision)

    written = await put(store, root + b"a")
    assert await ReadBarrier(store, wait_for).wait() >= written
    assert waited[0] >= written


async def test_page_size_shrinks_for_large_values(store: kv.KV, root: bytes) -> None:
    for number in range(30):
        await put(store, root + b"%02d" % number, b"x" * 1_000_000)
    sizes = [len(page.kvs) async for page in kv.pages(store, kv.Prefix(root))]
    assert sizes == [20, 2, 2, 2, 2, 2]


async def test_cancelled_calls_leave_the_client_usable(store: kv.KV, root: bytes) -> None:
    value = bytes(300_000)
    await put(store, root + b"kept", value)
    for turns in range(30):
        async with asyncio.TaskGroup() as group:
            calls = put(store, root + b"other", value), store.range(root + b"kept")
            tasks = [group.create_task(call) for call in calls]
            for _ in range(1 + turns):
                await asyncio.sleep(0)
            for task in tasks:
                task.cancel()
    await put(store, root + b"last", value)
    assert (await store.range(root + b"last")).kvs[0].value == value
