"""A new leader checks the sessions of managers that are gone, and no others."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.nodes.membership.leader_failover import LeaderFailover, reset_grace
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.feed import Feed
from manager.store.keys import LEADER_KEY, session_key
from manager.store.kv import DeleteRange, Put
from manager.store.memory import Memory
from shoal.model.changes import Create, Group, Update
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo, Node, NodeSession
from shoal.model.states import NodeState
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import Faults, SimulatedEtcd
from tests.unit.manager.store.simulated_store import elect
from tests.unit.shoal.common.trusted import FixedClock

pytestmark = pytest.mark.looptime

M1, M2, M3, W1, W2 = (NodeID(name) for name in ("m1", "m2", "m3", "w1", "w2"))


class Lab:
    """A store with three managers and two workers, seen by m2 as it becomes leader."""

    def __init__(self) -> None:
        self.etcd = SimulatedEtcd(random.Random(1))
        self.kv = self.etcd.client()
        self.memory = Memory()
        self.feed = Feed(self.kv, self.memory, random.Random(2))
        self.ids = SeededIds(3)
        self.asked: list[str] = []
        self.epoch = 0
        self.clock = FixedClock()
        self.served = 60.0

    def commit(self) -> Commit:
        return Commit(self.kv, self.memory, self.ids, (LEADER_KEY, self.epoch))

    async def session(self, node: NodeID, manager: NodeID, name: str) -> None:
        record = NodeSession(manager=manager, session=name)
        done = await self.kv.txn((), (Put(session_key(node).encode(), encode(record)),))
        await self.memory.wait_for(done.revision)

    async def change(self, node: Node) -> None:
        outcome = await self.commit().commit([Group((Update(node),))])
        assert not outcome.conflicts
        await self.memory.wait_for(outcome.revision)

    async def answers(self, address: str) -> bool:
        """Respond as after a power failure of m1's host."""
        self.asked.append(address)
        await asyncio.sleep(0.3)
        return address != M1

    async def fail_over(self, silence: float = 0.0) -> None:
        """Run the controller until it has nothing left to write."""
        failover = LeaderFailover(
            self.memory, self.commit(), self.clock, M2, self.answers, self.served, silence
        )
        while (seconds := await failover.reconcile()) is not None:  # noqa: ASYNC110 - a timer
            await asyncio.sleep(seconds)

    def node(self, name: NodeID) -> Node:
        found = self.memory.node(name)
        assert found is not None
        return found

    def doubted(self) -> set[NodeID]:
        return {node.id for node in self.memory.nodes() if not node.is_connected}


@asynccontextmanager
async def running() -> AsyncIterator[Lab]:
    lab = Lab()
    async with asyncio.TaskGroup() as group:
        group.create_task(lab.feed.run(), name="feed")
        await lab.feed.ready()
        lab.epoch = await elect(lab.kv, "m2")
        managers = [Node(id=name, manager=ManagerInfo(addr=name)) for name in (M1, M2, M3)]
        nodes = [*managers, *(Node(id=name) for name in (W1, W2))]
        outcome = await lab.commit().commit([Group(tuple(Create(node) for node in nodes))])
        await lab.memory.wait_for(outcome.revision)
        for node, manager in ((M1, M3), (M2, M2), (M3, M1), (W1, M1), (W2, M3)):
            await lab.session(node, manager, f"of {node}")
        yield lab
        group.cancel()


async def test_dead_manager_and_its_agents_are_marked_disconnected() -> None:
    async with running() as lab:
        await lab.fail_over()
        assert lab.doubted() == {M1, M3, W1}
        assert sorted(lab.asked) == [M1, M3], "each once, and not itself"


async def test_node_with_new_session_stays_connected() -> None:
    async with running() as lab, asyncio.TaskGroup() as group:
        group.create_task(lab.fail_over())
        await asyncio.sleep(0.1)
        await lab.session(M3, M2, "another")
        await asyncio.sleep(1)
        assert lab.doubted() == {M1, W1}
        await lab.session(W1, M3, "another")
        assert lab.doubted() == {M1}


async def test_write_conflict_is_retried() -> None:
    async with running() as lab, asyncio.TaskGroup() as group:
        group.create_task(lab.fail_over())
        await asyncio.sleep(0.2)
        lab.etcd.faults = Faults(lag=(0.5, 0.5))  # the change is stored, and not seen yet
        await lab.change(replace(lab.node(W1), message="changed by another"))
        await asyncio.sleep(2)
        assert lab.node(W1).message == "changed by another"
        assert lab.doubted() == {M1, M3, W1}


async def test_former_leader_marks_no_node_disconnected() -> None:
    async with running() as lab:
        lab.epoch -= 1  # an earlier leader's
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(2):
                await lab.fail_over()
        assert lab.doubted() == set()


async def test_store_outage_does_not_count_against_node_grace() -> None:
    async with running() as lab:
        now = lab.clock.now()
        for name, seconds in ((W1, 30), (W2, 5)):
            lost = now - timedelta(seconds=seconds)
            gone = await lab.kv.txn((), (DeleteRange(session_key(name).encode()),))
            await lab.memory.wait_for(gone.revision)
            await lab.change(
                replace(lab.node(name), state=NodeState.READY, lost_since=lost, session=None)
            )
        await reset_grace(lab.memory, lab.commit(), now, lab.served)
        assert lab.node(W1).lost_since == now - timedelta(seconds=30), "it was in the store"
        lab.served = 10.0
        await reset_grace(lab.memory, lab.commit(), now, lab.served)
        assert lab.node(W1).lost_since == now
        assert lab.node(W2).lost_since == now - timedelta(seconds=5)


@pytest.mark.parametrize(("silence", "counted"), [(0.0, 0.0), (0.9, 0.9), (60.0, 1.5)])
async def test_grace_period_starts_when_old_leader_went_silent(
    silence: float, counted: float
) -> None:
    """Up to a limit: a minute without a leader does not mean a minute without the node."""
    async with running() as lab:
        await lab.fail_over(silence)
        since = lab.clock.now() - timedelta(seconds=counted)
        assert {lab.node(name).lost_since for name in (M1, M3, W1)} == {since}
        assert {lab.node(name).lost_since for name in (M2, W2)} == {None}
