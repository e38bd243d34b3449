from msgspec.structs import replace

from manager.store.feed import parts_of
from manager.store.kv import Event, Put, WatchResponse
from tests.unit.manager.store.simulated_store import simulated_store


async def test_a_long_response_is_split_only_between_revisions() -> None:
    async with simulated_store() as store:
        await store.kv.txn((), (Put(b"key", b""),))
        [stored] = (await store.kv.range(b"key")).kvs
    revisions = [1] * 150 + [2] * 60 + [3] * 60 + [4]
    events = tuple(Event(replace(stored, mod_revision=revision)) for revision in revisions)
    parts = parts_of(WatchResponse(9, events))
    assert [(part.revision, len(part.events)) for part in parts] == [(1, 150), (3, 120), (9, 1)]
