"""Pages across the store's tables."""

from manager.store.kv import Prefix, Put, pages
from shoal.model.spec.secrets_and_configs import PayloadSpec
from tests.unit.manager.api.manager_api import running_manager


async def test_page_size_stays_bounded_when_large_values_follow_small_ones() -> None:
    async with running_manager() as made:
        await made.kv.txn((), tuple(Put(b"a/%d" % number, b"x") for number in range(500)))
        for number in range(20):
            await made.operations.payloads.create_config(
                PayloadSpec(name=f"c{number}", data=bytes(400_000))
            )
        read = [page.kvs async for page in pages(made.kv, Prefix(b""))]
        assert max(sum(len(pair.value) for pair in page) for page in read) < 5 << 20
        assert [pair for page in read for pair in page] == list(
            (await made.kv.range(Prefix(b""))).kvs
        )
