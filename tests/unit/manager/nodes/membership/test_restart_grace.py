"""If a host still responds on its agent's port, the leader waits for its daemons to restart."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from manager.nodes.membership.restart_grace import RestartGrace
from manager.orchestration.control_loop.loop import ControlLoop
from manager.orchestration.control_loop.table import TABLE
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.feed import Feed
from manager.store.keys import LEADER_KEY, describe_key, session_key
from manager.store.kv import DeleteRange, Put
from manager.store.memory import Memory
from shoal.model.changes import Create, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import Node, NodeReport, NodeSession
from shoal.model.states import NodeState
from tests.controllers import run_controller
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import SimulatedEtcd
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.store.simulated_store import elect

W1, W2 = NodeID("w1"), NodeID("w2")


class Lab:
    """A leader's control loop and `RestartGrace`, with two workers that have sessions."""

    def __init__(self) -> None:
        self.kv = SimulatedEtcd(random.Random(1)).client()
        self.memory = Memory()
        self.ids = SeededIds(3)
        self.clock = VirtualClock()
        self.restarting: set[str] = set()
        self.asked: list[str] = []
        self.probe_seconds = 0.3
        self.failures = 0

    async def answers(self, address: str) -> bool:
        self.asked.append(address)
        await asyncio.sleep(self.probe_seconds)
        if self.failures:
            self.failures -= 1
            raise Unavailable("the store is electing a leader")
        return address in self.restarting

    async def session(self, node: NodeID) -> None:
        record = NodeSession(manager=NodeID("m1"), session=self.ids.new())
        await self.kv.txn((), (Put(session_key(node).encode(), encode(record)),))

    async def lose(self, node: NodeID) -> None:
        await self.kv.txn((), (DeleteRange(session_key(node).encode()),))

    def state(self, name: NodeID) -> NodeState:
        found = self.memory.node(name)
        assert found is not None
        return found.state


@asynccontextmanager
async def running() -> AsyncIterator[Lab]:
    lab = Lab()
    feed = Feed(lab.kv, lab.memory, random.Random(2))
    async with asyncio.TaskGroup() as group:
        group.create_task(feed.run(), name="feed")
        await feed.ready()
        epoch = await elect(lab.kv, "m1")

        def commit() -> Commit:
            return Commit(lab.kv, lab.memory, lab.ids, (LEADER_KEY, epoch))

        nodes = tuple(Create(Node(id=name)) for name in (W1, W2))
        await commit().commit([Group(nodes)])
        for name in (W1, W2):
            report = encode(NodeReport(addr=name))
            await lab.kv.txn((), (Put(describe_key(name).encode(), report),))
            await lab.session(name)
        loop = ControlLoop(TABLE, lab.memory, commit(), lab.clock, lab.ids)
        group.create_task(loop.run(), name="loop")
        grace = run_controller(
            "restart grace",
            lab.kv,
            lab.memory,
            lambda c: RestartGrace(lab.memory, c.commit, lab.clock, lab.answers).reconcile,
            epoch,
        )
        group.create_task(grace, name="restart grace")
        await asyncio.sleep(0.5)
        assert lab.state(W1) is lab.state(W2) is NodeState.READY
        yield lab
        group.cancel()


@pytest.mark.looptime
async def test_reachable_host_gets_extra_grace_and_unreachable_goes_down() -> None:
    async with running() as lab:
        lab.restarting.add(W1)
        await lab.lose(W1)
        await lab.lose(W2)
        await asyncio.sleep(2)
        assert lab.asked == [], "a restart in time costs nothing"
        await asyncio.sleep(2)
        assert (lab.state(W1), lab.state(W2)) == (NodeState.READY, NodeState.DOWN)
        await asyncio.sleep(6)
        assert lab.state(W1) is NodeState.READY
        await lab.session(W1)
        await asyncio.sleep(20)
        assert lab.state(W1) is NodeState.READY
        assert lab.asked.count(W2) == 2, "silence is asked twice"
        assert lab.asked.count(W1) <= 4


@pytest.mark.looptime
async def test_node_goes_down_if_daemons_do_not_return() -> None:
    async with running() as lab:
        lab.restarting.add(W1)
        await lab.lose(W1)
        await asyncio.sleep(14)
        assert lab.state(W1) is NodeState.READY
        await asyncio.sleep(2)
        assert lab.state(W1) is NodeState.DOWN
        asked = len(lab.asked)
        await asyncio.sleep(20)
        assert len(lab.asked) == asked


@pytest.mark.looptime
async def test_host_that_dies_during_extra_grace_goes_down_at_next_check() -> None:
    async with running() as lab:
        lab.restarting.add(W1)
        await lab.lose(W1)
        await asyncio.sleep(5)
        lab.restarting.clear()
        assert lab.state(W1) is NodeState.READY
        await asyncio.sleep(2)
        assert lab.state(W1) is NodeState.DOWN


@pytest.mark.looptime
@pytest.mark.parametrize(("probe_seconds", "failures"), [(1.5, 0), (0.3, 1)])
async def test_slow_or_failed_probe_does_not_mark_a_live_host_down(probe_seconds, failures):
    async with running() as lab:
        lab.probe_seconds, lab.failures = probe_seconds, failures
        lab.restarting.add(W1)
        await lab.lose(W1)
        await asyncio.sleep(12)
        assert lab.state(W1) is NodeState.READY


@pytest.mark.looptime
async def test_node_goes_down_at_the_limit_if_no_probe_ends():
    async with running() as lab:
        lab.probe_seconds = 1000
        await lab.lose(W1)
        await asyncio.sleep(16)
        assert lab.state(W1) is NodeState.DOWN
