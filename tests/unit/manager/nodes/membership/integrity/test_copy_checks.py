"""The verdicts of a comparison, and what follows from them."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import pytest

from manager.nodes.membership.etcd_member import StoreDamaged
from manager.nodes.membership.integrity.comparison import ANSWER_SECONDS, Copies, MajorityVote
from manager.nodes.membership.integrity.copy_checks import INTERVAL_SECONDS, CopyChecks
from manager.nodes.membership.integrity.digests import current_revision, digest_at
from manager.nodes.membership.integrity.origin import Origin
from manager.store.keys import CLUSTER
from manager.store.kv import Member, Put
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.quorum import StoreDigest
from shoal.model.errors import NotFound, Unavailable
from shoal.model.ids import NodeID
from shoal.model.store_health import COPIES_DIFFER
from tests.doubles.simulated_store import SimulatedEtcd

pytestmark = pytest.mark.looptime


class Copy:
    """One member's store, with a hash that the test chooses."""

    def __init__(self, size: int, hashed: int) -> None:
        self.kv = SimulatedEtcd(random.Random(1)).client()
        self.range = self.kv.range
        self.size, self.hashed = size, hashed

    async def hash(self, revision: int) -> int:
        return self.hashed

    async def member_list(self) -> tuple[Member, ...]:
        return tuple(Member(n, f"m{n}", (), False) for n in range(1, self.size + 1))


class Managers:
    """m1 and its peers. Each has a value, or is `old`, `down` or `hung`.

    A value with a star has come by snapshot.
    """

    def __init__(self, *kinds: str, origin: Origin | None = None) -> None:
        self.kinds = {n: kind.rstrip("*") for n, kind in enumerate(kinds, 1)}
        self.replaced = {n: kind.endswith("*") for n, kind in enumerate(kinds, 1)}
        origin = origin or Mock(is_replaced=lambda: self.replaced[1])
        self.stores = {n: Copy(len(kinds), hash(kind)) for n, kind in self.kinds.items()}
        self.copies = Copies(self.stores[1], NodeID("m1"), self.ask, origin)
        self.contents_asked = 0

    async def filled(self) -> Managers:
        for number, store in self.stores.items():
            await store.kv.txn((), (Put(CLUSTER.encode(), self.kinds[number].encode()),))
        return self

    async def ask(self, member: Member, target: str) -> StoreDigest:
        match self.kinds[member.id]:
            case "old":
                raise NotFound("page not found")
            case "down":
                raise Unavailable("no response")
            case "hung":
                await asyncio.Event().wait()
        store, query = self.stores[member.id], parse_qs(urlsplit(target).query)
        of_content = query["content"] == ["1"]
        self.contents_asked += of_content
        digest = await digest_at(store, int(query["revision"][0]), of_content=of_content)
        return StoreDigest(
            hostname=member.name,
            revision=await current_revision(store),
            digest=digest,
            is_replaced=self.replaced[member.id],
        )

    def checks(self, run: Path) -> CopyChecks:
        return CopyChecks(self.stores[1], self.copies, HostProblems(run), "m1")


@asynccontextmanager
async def running(checks: CopyChecks) -> AsyncIterator[CopyChecks]:
    async with asyncio.TaskGroup() as group:
        group.create_task(checks.run(), name="checks")
        yield checks
        group.cancel()


@pytest.mark.parametrize("is_starting", [False, True])
@pytest.mark.parametrize(
    ("kinds", "verdict"),
    [
        ("a", MajorityVote.SOUND),
        ("a a b", MajorityVote.SOUND),
        ("a a hung", MajorityVote.SOUND),
        ("b a a", MajorityVote.OUTVOTED),
        ("b b a a a", MajorityVote.OUTVOTED),
        ("b a", MajorityVote.UNDECIDED),
        ("a b c", MajorityVote.UNDECIDED),
        ("b a down", MajorityVote.UNDECIDED),
        ("b a a old down", MajorityVote.UNDECIDED),
        ("a b b*", MajorityVote.UNDECIDED),
        ("b* a a", MajorityVote.OUTVOTED),
        ("b b* a a a", MajorityVote.OUTVOTED),
        ("a* a* a", MajorityVote.SOUND),
        ("a old old", MajorityVote.UNKNOWN),
        ("a down hung", MajorityVote.UNKNOWN),
    ],
)
async def test_only_a_majority_of_all_voters_decides(kinds, verdict, is_starting) -> None:
    managers = await Managers(*kinds.split()).filled()
    assert (await managers.copies.compare(is_starting=is_starting)).verdict is verdict


async def test_equal_hashes_need_no_content_and_different_ones_prove_nothing() -> None:
    managers = await Managers("a", "a", "a").filled()
    assert (await managers.copies.compare()).verdict is MajorityVote.SOUND
    assert managers.contents_asked == 0
    managers.stores[1].hashed += 1  # as after a compaction, or with another version of etcd
    found = await managers.copies.compare()
    assert (found.verdict, found.differing, managers.contents_asked) == (
        MajorityVote.SOUND,
        {},
        2,
    )


async def test_copy_that_stays_behind_a_compaction_is_outvoted() -> None:
    managers = await Managers("a", "a", "a").filled()
    for store in (managers.stores[2], managers.stores[3]):
        await store.kv.compact((await store.kv.txn((), (Put(b"k", b"lost"),))).revision)
        store.hashed += 1
    assert (await managers.copies.compare()).verdict is MajorityVote.OUTVOTED


@pytest.mark.parametrize("kinds", ["a a hung", "a down a", "a old old"])
async def test_start_waits_neither_for_a_minority_nor_for_old_managers(kinds: str) -> None:
    managers, began = await Managers(*kinds.split()).filled(), monotonic()
    await managers.copies.compare(is_starting=True)
    assert monotonic() - began < ANSWER_SECONDS / 10


async def test_outvoted_copy_does_not_start(tmp_path: Path) -> None:
    with pytest.raises(StoreDamaged, match="differs from that on m2, m3"):
        await (await Managers("b", "a", "a").filled()).checks(tmp_path).at_start()


async def test_empty_store_does_not_start(tmp_path: Path) -> None:
    with pytest.raises(StoreDamaged, match="lacks the cluster"):
        await Managers("a").checks(tmp_path).at_start()


async def test_undecided_copy_is_a_problem_until_a_majority_decides(tmp_path: Path) -> None:
    managers = await Managers("a", "b", "a").filled()
    managers.kinds[3], checks = "down", managers.checks(tmp_path)
    await checks.at_start()
    assert [problem.id for problem in HostProblems(tmp_path).all()] == [COPIES_DIFFER]
    managers.kinds[3] = "a"
    async with running(checks):
        await checks.confirm()
    assert HostProblems(tmp_path).all() == ()


async def test_regular_comparison_finds_later_damage(tmp_path: Path) -> None:
    checks = (await Managers("b", "a", "a").filled()).checks(tmp_path)
    began = monotonic()
    with pytest.raises(StoreDamaged):
        await checks.run()
    assert monotonic() - began >= INTERVAL_SECONDS


async def test_no_member_is_added_or_removed_while_the_others_differ(tmp_path: Path) -> None:
    managers = await Managers("a", "b", "a").filled()
    async with running(managers.checks(tmp_path)) as checks:
        await checks.require_agreement(without="m2")
        with pytest.raises(Unavailable, match="on m1 differs from that on m2"):
            await checks.require_agreement(without="m3")


@pytest.mark.parametrize("is_record_damaged", [False, True])
async def test_replaced_database_has_no_vote_until_all_copies_are_equal(
    tmp_path: Path, is_record_damaged: bool
) -> None:
    async def verdict(kinds: str) -> MajorityVote:
        managers = await Managers(*kinds.split(), origin=Origin(tmp_path)).filled()
        return (await managers.copies.compare()).verdict

    (snap := tmp_path / "etcd/data/member/snap").mkdir(parents=True)
    (snap / "db").touch()
    assert await verdict("a a b") is MajorityVote.SOUND
    (snap / "received").touch()
    (snap / "received").replace(snap / ("../../compared.json" if is_record_damaged else "db"))
    assert await verdict("a a down") is MajorityVote.SOUND
    assert await verdict("a a b") is MajorityVote.UNDECIDED
    assert await verdict("a a a") is MajorityVote.SOUND
    assert await verdict("a a b") is MajorityVote.SOUND
