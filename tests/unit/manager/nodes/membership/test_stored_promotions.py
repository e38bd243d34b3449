"""A manager has its etcd write the other voters' records again."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from manager.nodes.membership.upgrade.stored_promotions import store_promotions
from shoal.model.errors import Unavailable


def store(version: str) -> AsyncMock:
    kv = AsyncMock()
    kv.status.return_value = SimpleNamespace(member=1, version=version)
    kv.member_list.return_value = [
        SimpleNamespace(id=number, peer_urls=(f"url{number}",), is_learner=number == 3)
        for number in (1, 2, 3)
    ]
    return kv


async def test_other_voters_are_rewritten_and_learners_are_not() -> None:
    kv = store("3.5.30")
    assert await store_promotions(kv) is None
    kv.member_update.assert_awaited_once_with(2, ("url2",))


async def test_etcd_without_the_fix_rewrites_nothing() -> None:
    kv = store("3.5.16")
    assert await store_promotions(kv) is None
    kv.member_update.assert_not_awaited()


async def test_rewrite_is_repeated_when_the_store_has_no_quorum() -> None:
    kv = store("3.5.30")
    kv.member_update.side_effect = Unavailable("no leader")
    assert await store_promotions(kv) is not None
