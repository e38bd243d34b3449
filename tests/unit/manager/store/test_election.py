"""The election: one epoch at a time, which ends before its lease may end."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import override

import pytest
from msgspec import json

from manager.store import kv
from manager.store.election import Candidate, Election
from manager.store.keys import LEADER_KEY
from manager.store.leader_lease import ALONE_TTL
from shoal.model import errors
from tests.damage.stalls import stall
from tests.doubles.patience import FixedPatience, etcd_of_three, set_voters
from tests.doubles.simulated_store import SimulatedEtcd, SimulatedKV
from tests.polling import until

pytestmark = pytest.mark.looptime


class Manager:
    """A manager that only leads, and records when."""

    def __init__(self, server: SimulatedEtcd, name: str, acting: list[tuple[str, int]]) -> None:
        self.name = name
        self.store: SimulatedKV = server.client()
        self.patience = FixedPatience()
        self.election = Election(
            self.store, Candidate(name, f"{name}:2377"), random.Random(name), self.patience
        )
        self.acting = acting

    async def lead(self, epoch: int) -> None:
        assert self.election.epoch == epoch
        self.acting.append((self.name, epoch))
        try:
            await asyncio.Event().wait()
        finally:
            self.acting.remove((self.name, epoch))


@pytest.fixture
def server() -> SimulatedEtcd:
    return etcd_of_three()


@pytest.fixture
def acting() -> list[tuple[str, int]]:
    return []


@asynccontextmanager
async def running(
    election: Election, lead: Callable[[int], Awaitable[None]]
) -> AsyncIterator[asyncio.Task[None]]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(election.run(lead))
        try:
            yield task
        finally:
            task.cancel()


async def test_one_manager_leads_and_the_other_follows(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    one, two = Manager(server, "one", acting), Manager(server, "two", acting)
    async with running(one.election, one.lead) as task:
        await until(lambda: bool(acting), seconds=1, pause=0.01)
        async with running(two.election, two.lead):
            await until(lambda: two.election.leader() is not None, seconds=1, pause=0.01)
            await asyncio.sleep(60)
            epoch = one.election.epoch
            assert acting == [("one", epoch)]
            assert two.election.epoch == 0
            assert two.election.leader() == one.election.leader()
            assert server.state.range(LEADER_KEY).kvs[0].create_revision == epoch
            task.cancel()
            await until(
                lambda: [name for name, _ in acting] == ["two"], seconds=0.2, pause=0.01
            )
            assert two.election.epoch > epoch
    assert server.state.range(LEADER_KEY).count == 0


async def test_leader_stops_before_its_lease_can_expire(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    one, two = Manager(server, "one", acting), Manager(server, "two", acting)
    async with (
        running(one.election, one.lead),
        running(two.election, two.lead),
    ):
        await until(lambda: bool(acting), seconds=1, pause=0.01)
        loser, winner = (one, two) if acting[0][0] == "one" else (two, one)
        for cut in (0.03, 0.11, 0.23):
            await handed_over(server, loser, winner, cut)
            assert acting == [(winner.name, winner.election.epoch)]
            loser, winner = winner, loser


async def handed_over(
    server: SimulatedEtcd, loser: Manager, winner: Manager, cut: float
) -> None:
    """Disconnect the leader at any time between renewals; it must never act without the key."""
    await asyncio.sleep(cut)
    loser.store.reachable = False
    start = asyncio.get_running_loop().time()
    await until(lambda: loser.election.epoch == 0, seconds=3, pause=0.01)
    await asyncio.sleep(0.001)
    assert loser.acting == []
    assert server.state.range(LEADER_KEY).count == 1, "the office fell vacant before it let go"
    assert 1.6 < asyncio.get_running_loop().time() - start < 2.56
    await until(lambda: winner.election.epoch > 0, seconds=1.5, pause=0.01)
    loser.store.reachable = True
    await until(
        lambda: loser.election.leader() == winner.election.leader(), seconds=1.5, pause=0.01
    )


async def test_restarted_leader_is_replaced_without_waiting_for_old_lease(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    killed = await server.client().lease_grant(3)
    left = json.encode(Candidate("one", "one:2377"))
    server.state.txn((), (kv.Put(LEADER_KEY, left, killed.id),))
    (key,) = server.state.range(LEADER_KEY).kvs
    one, two = Manager(server, "one", acting), Manager(server, "two", acting)
    async with running(two.election, two.lead), running(one.election, one.lead):
        await until(lambda: bool(acting), seconds=0.5, pause=0.01)
        assert acting[0][1] > key.create_revision
        held = list(acting)
        await asyncio.sleep(5)  # the killed leader's lease expires
        assert acting == held


async def test_early_takeover_advances_the_epoch(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    one, two = Manager(server, "one", acting), Manager(server, "two", acting)
    async with running(one.election, one.lead):
        await until(lambda: bool(acting), seconds=1, pause=0.01)
        async with running(two.election, two.lead):
            await until(lambda: two.election.leader() is not None, seconds=1, pause=0.01)
            fence = kv.CreateRevisionIs(LEADER_KEY, one.election.epoch)
            observed = fence.revision
            assert not await two.election.take_over(observed - 1)
            assert not await two.election.take_over(observed), "too soon after the first"
            await asyncio.sleep(2)
            one.store.reachable = False
            assert await two.election.take_over(observed)
            await until(lambda: two.election.epoch > observed, seconds=0.1, pause=0.01)
            refused = server.state.txn((fence,), (kv.Put(b"x", b""),))
            assert not refused.succeeded
            assert not await two.election.take_over(two.election.epoch)


async def test_unknown_outcome_of_the_campaign_is_read_back(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    one = Manager(server, "one", acting)
    server.faults.lost_answer = 0.5
    async with running(one.election, one.lead):
        await until(lambda: bool(acting), seconds=30, pause=0.01)
        (key,) = server.state.range(LEADER_KEY).kvs
        assert acting == [("one", key.create_revision)]


async def test_leader_resigns_and_campaigns_again_when_lead_returns(
    server: SimulatedEtcd,
) -> None:
    epochs: list[int] = []

    async def lead(epoch: int) -> None:
        epochs.append(epoch)

    election = Election(
        server.client(), Candidate("one", "a"), random.Random(1), FixedPatience()
    )
    async with running(election, lead):
        await until(lambda: len(epochs) == 3, seconds=5, pause=0.01)
    assert epochs == sorted(set(epochs))


async def test_leader_resigns_and_raises_when_lead_fails(server: SimulatedEtcd) -> None:
    async def lead(epoch: int) -> None:
        raise errors.Internal("a loop fell")

    election = Election(
        server.client(), Candidate("one", "a"), random.Random(1), FixedPatience()
    )
    with pytest.raises(ExceptionGroup) as caught:
        await election.run(lead)
    assert caught.group_contains(errors.Internal)
    assert server.state.range(LEADER_KEY).count == 0


async def test_followers_survive_a_loss_of_quorum(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    one = Manager(server, "one", acting)
    async with running(one.election, one.lead):
        await until(lambda: bool(acting), seconds=1, pause=0.01)
        server.quorum = False
        await until(lambda: not acting, seconds=3, pause=0.01)
        server.quorum = True
        await until(lambda: bool(acting), seconds=5, pause=0.01)


async def test_leader_survives_two_consecutive_lost_renewals(
    server: SimulatedEtcd,
) -> None:
    class LossyKV(SimulatedKV):
        renewals = 0

        @override
        async def lease_keepalive(self, lease: int) -> int:
            self.renewals += 1
            if self.renewals % 3:
                await asyncio.Event().wait()
            return await super().lease_keepalive(lease)

    epochs: list[int] = []

    async def lead(epoch: int) -> None:
        epochs.append(epoch)
        await asyncio.Event().wait()

    async with running(
        Election(LossyKV(server), Candidate("a", "a"), random.Random(1), FixedPatience()), lead
    ):
        await asyncio.sleep(30)
    assert len(epochs) == 1


async def test_only_voter_keeps_its_epoch_through_stalls(
    server: SimulatedEtcd, acting: list[tuple[str, int]]
) -> None:
    set_voters(server, 1)
    server.member_add_learner(("http://m2",))
    one = Manager(server, "one", acting)
    async with running(one.election, one.lead):
        await asyncio.sleep(2)
        held, fence = list(acting), kv.CreateRevisionIs(LEADER_KEY, one.election.epoch)
        for seconds in (5, 60, 3600):
            stall(seconds)
            await asyncio.sleep(2)
        assert (acting, one.patience.losses) == (held, [])
        assert server.state.txn((fence,), (kv.Put(b"x", b""),)).succeeded
        assert one.election.stalls.since(0) == pytest.approx(3665, abs=3)


@pytest.mark.parametrize("lost_answer", [0, 0.5])
async def test_lease_follows_the_number_of_voters_within_one_epoch(
    server: SimulatedEtcd, acting: list[tuple[str, int]], lost_answer: float
) -> None:
    def seconds() -> int:
        return server.lease_time_to_live(server.state.range(LEADER_KEY).kvs[0].lease).granted

    one = Manager(server, "one", acting)
    one.patience.ttl = 20
    async with running(one.election, one.lead):
        await until(lambda: bool(acting), seconds=1, pause=0.01)
        held, server.faults.lost_answer = list(acting), lost_answer
        for voters, ttl in ((1, ALONE_TTL), (2, 20), (1, ALONE_TTL), (3, 20)):
            set_voters(server, voters)
            one.patience.is_sole = voters == 1
            await until(lambda ttl=ttl: seconds() == ttl, seconds=30, pause=0.01)
            await asyncio.sleep(30)
            assert acting == held
            assert one.election.leader().candidate.is_alone == (voters == 1)
        one.store.reachable = False
        await until(lambda: not acting, seconds=20, pause=0.01)
        assert server.state.range(LEADER_KEY).count == 1, "it stops before its lease ends"
        assert one.patience.losses == [False]
