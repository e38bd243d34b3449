"""The key of a session is deleted when the session ends, however that happens."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.sessions import Sessions
from manager.store.commit import Commit
from manager.store.feed import Feed
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.aio.stalls import watching_stalls
from shoal.model.assignment import Stamp
from shoal.model.changes import Create, Group
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import ClusterID, NodeID
from shoal.model.objects import Cluster, Node, NodeReport
from tests.damage.stalls import stall
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import Faults, SimulatedEtcd
from tests.unit.manager.dispatcher.simulated_managers import Agent, until, world
from tests.unit.shoal.common.trusted import FixedClock

pytestmark = pytest.mark.looptime

NODE = NodeID("w1")
NEVER = Stamp(incarnation=0, epoch=0, revision=0)


class Lab:
    """The sessions of one manager on a simulated store."""

    def __init__(self) -> None:
        self.etcd = SimulatedEtcd(random.Random(1))
        self.memory = Memory()
        store = self.etcd.client()
        self.manager_lease = ManagerLease(store, random.Random(2))
        barrier = ReadBarrier(store, self.memory.wait_for)
        self.sessions = Sessions(
            store,
            self.memory,
            barrier,
            self.manager_lease,
            NodeID("m1"),
            FixedClock(),
            SeededIds(1),
        )

    @property
    def held(self) -> bool:
        """Whether the store says that the node has a session."""
        node = self.memory.node(NODE)
        return node is not None and node.session is not None

    async def become(self, cluster: Cluster) -> None:
        """Store this cluster and wait until memory has it."""
        commit = Commit(self.etcd.client(), self.memory, SeededIds(4))
        outcome = await commit.commit([Group((Create(cluster),))])
        await self.memory.wait_for(outcome.revision)

    async def until(self, held: bool) -> None:
        await until(lambda: self.held is held, seconds=10, pause=0.05)


@asynccontextmanager
async def running() -> AsyncIterator[Lab]:
    lab = Lab()
    commit = Commit(lab.etcd.client(), lab.memory, SeededIds(2))
    feed = Feed(lab.etcd.client(), lab.memory, random.Random(3))
    async with asyncio.TaskGroup() as group:
        group.create_task(feed.run(), name="feed")
        await feed.ready()
        await commit.commit([Group((Create(Node(id=NODE)),))])
        group.create_task(lab.manager_lease.run(), name="presence")
        group.create_task(lab.sessions.run(), name="sessions")
        await until(
            lambda: lab.manager_lease.lease is not None and lab.memory.node(NODE) is not None,
            seconds=10,
            pause=0.05,
        )
        yield lab
        group.cancel()


async def test_closing_session_deletes_its_key() -> None:
    async with running() as lab:
        session = await lab.sessions.register(NODE, NodeReport(), NEVER)
        await lab.until(held=True)
        lab.sessions.close(session)
        await lab.until(held=False)
        assert lab.manager_lease.lease is not None


async def test_key_deletion_is_retried_while_store_is_unavailable() -> None:
    """The manager's lease stays alive, so a leftover key would keep the node ready."""
    async with running() as lab:
        session = await lab.sessions.register(NODE, NodeReport(), NEVER)
        await lab.until(held=True)
        lab.etcd.faults = Faults(unavailable=1.0)
        lab.sessions.close(session)
        await asyncio.sleep(0.4)
        lab.etcd.faults = Faults()
        await lab.until(held=False)
        assert lab.manager_lease.lease is not None


@pytest.mark.parametrize(
    "faults", [Faults(lost_answer=1.0), Faults(lost_request=1.0), Faults(late_request=1.0)]
)
async def test_registration_with_unknown_outcome_leaves_no_key(faults: Faults) -> None:
    async with running() as lab:
        lab.etcd.faults = faults
        with pytest.raises(ClusterError):
            await lab.sessions.register(NODE, NodeReport(), NEVER)
        lab.etcd.faults = Faults()
        await asyncio.sleep(3)
        assert not lab.held
        assert lab.sessions.of(NODE) is None


async def test_failed_registration_does_not_poll_the_store(monkeypatch) -> None:
    async with running() as lab:
        lab.etcd.faults = Faults(lost_request=1.0)
        with pytest.raises(ClusterError):
            await lab.sessions.register(NODE, NodeReport(), NEVER)
        lab.etcd.faults = Faults()
        transactions = Mock(wraps=lab.etcd.txn)
        monkeypatch.setattr(lab.etcd, "txn", transactions)
        await asyncio.sleep(15)
        assert transactions.call_count == 1


async def test_leave_is_idempotent_and_undone_by_registering() -> None:
    async with running() as lab:
        session = await lab.sessions.register(NODE, NodeReport(addr="10.0.0.1"), NEVER)
        for _ in range(2):
            await lab.sessions.leave(NODE)
            node = lab.memory.node(NODE)
            assert node is not None
            assert (node.left, node.addr) == (True, "10.0.0.1")
        assert session.ended.is_set()
        await lab.sessions.leave(NodeID("stranger"))
        assert lab.memory.part("shoal/describe/stranger") is None
        await lab.sessions.register(NODE, NodeReport(addr="10.0.0.1"), NEVER)
        node = lab.memory.node(NODE)
        assert node is not None
        assert not node.left


async def test_host_routes_are_stored_separately_from_description() -> None:
    async with running() as lab:
        routes = ("10.1.0.0/16", "nonsense", "fd01::/64")
        session = await lab.sessions.register(NODE, NodeReport(), NEVER, routes)
        node = lab.memory.node(NODE)
        assert node is not None
        assert node.routes == ("10.1.0.0/16", "fd01::/64")
        described = lab.memory.part(f"shoal/describe/{NODE}")
        assert described is not None
        assert described.record == NodeReport()
        await lab.sessions.describe(session, NodeReport(), ())
        node = lab.memory.node(NODE)
        assert node is not None
        assert node.routes == ()


async def test_closing_old_session_keeps_key_of_newer_one() -> None:
    async with running() as lab:
        first = await lab.sessions.register(NODE, NodeReport(), NEVER)
        second = await lab.sessions.register(NODE, NodeReport(), NEVER)
        lab.sessions.close(first)
        await asyncio.sleep(3)
        assert lab.held
        assert lab.sessions.of(NODE) is second


async def test_revision_from_earlier_incarnation_is_not_awaited() -> None:
    """After `force-new-cluster` the revisions restart."""
    async with running() as lab:
        await lab.become(Cluster(id=ClusterID("c"), incarnation=2))
        ahead = Stamp(incarnation=1, epoch=9, revision=10**6)
        async with asyncio.timeout(5):
            session = await lab.sessions.register(NODE, NodeReport(), ahead)
        assert lab.sessions.of(NODE) is session


async def test_manager_rejects_agent_from_later_incarnation() -> None:
    async with running() as lab:
        await lab.become(Cluster(id=ClusterID("c"), incarnation=1))
        later = Stamp(incarnation=2, epoch=1, revision=1)
        with pytest.raises(Unavailable, match="--force-new-cluster without this manager"):
            await lab.sessions.register(NODE, NodeReport(), later)


async def test_manager_without_leader_sends_no_older_stamp() -> None:
    """Without a leader it has no epoch, and the agent would reject its assignments."""
    async with world(5, 1) as made:
        agent = Agent("n1")
        await made.commit(Node(id=agent.node, addr="192.0.2.1"))
        agent.applied = Stamp(incarnation=1, epoch=7, revision=made.memory.revision)
        made.agents[agent.node] = agent
        await made.connect(agent, "m1")
        await until(lambda: bool(agent.stamps))
        assert made.managers["m1"].memory.epoch == 0
        assert agent.stamps[0] >= agent.applied


async def test_long_lease_outlasts_a_stall_and_is_exchanged_once_the_manager_is_calm() -> None:
    etcd, ttl, lost = SimulatedEtcd(random.Random(1)), Mock(return_value=20), Mock()
    lease = ManagerLease(etcd.client(), random.Random(1), ttl)
    lease.on_loss(lost)
    async with asyncio.TaskGroup() as group:
        group.create_task(lease.run(), name="lease")
        await asyncio.sleep(1)
        long = lease.lease
        stall(10)
        await asyncio.sleep(30)
        assert (lease.lease, lost.called) == (long, False)
        ttl.return_value = 3
        await asyncio.sleep(11)
        assert (etcd.lease_time_to_live(lease.lease).granted, lost.call_count) == (3, 1)
        assert etcd.lease_time_to_live(long).remaining, "its keys stay while agents reconnect"
        group.cancel()


async def test_stall_of_the_manager_is_no_silence_of_the_agent() -> None:
    with watching_stalls():
        async with running() as lab:
            session = await lab.sessions.register(NODE, NodeReport(), NEVER)
            session.set_heartbeat(1.0)
            stall(2.2)
            assert lab.sessions.seconds_until_silent(session) > 1
            await asyncio.sleep(2.2)
            assert lab.sessions.seconds_until_silent(session) <= 0


async def test_overloaded_manager_waits_longer_for_a_heartbeat() -> None:
    async with running() as lab:
        session = await lab.sessions.register(NODE, NodeReport(), NEVER)
        session.set_heartbeat(1.0)
        lab.manager_lease._ttl = lambda: 10
        assert lab.sessions.seconds_until_silent(session) == pytest.approx(2 + 7)
