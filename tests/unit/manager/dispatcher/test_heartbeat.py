"""The heartbeat interval is a setting of the cluster, also for sessions that are open."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignment_sender import AssignmentSender
from shoal.model.objects import Cluster
from shoal.model.spec.cluster import ClusterSpec, DispatcherConfig
from tests.unit.manager.dispatcher.simulated_managers import Agent, World, until, world

pytestmark = pytest.mark.looptime
SECOND = 1_000_000_000


async def set_heartbeat(of: World, seconds: int) -> None:
    cluster = of.memory.cluster()
    assert isinstance(cluster, Cluster)
    spec = ClusterSpec(dispatcher=DispatcherConfig(heartbeat_period=seconds * SECOND))
    await of.commit(replace(cluster, spec=spec), new=False)


async def test_open_sessions_follow_heartbeat_setting() -> None:
    async with world(1, 1) as made:
        agent = Agent("n1")
        await made.add(agent, "m1")
        session = made.managers["m1"].sessions.of(agent.node)
        assert session is not None
        assert (agent.heartbeat, session.silence_limit) == (1, 2)
        await set_heartbeat(made, 20)
        await until(lambda: agent.heartbeat == 20)
        await asyncio.sleep(100)  # a heartbeat every 20 s is enough
        assert not session.ended.is_set()
        await set_heartbeat(made, 3)
        await until(lambda: agent.heartbeat == 3)
        assert session.silence_limit == 6


async def test_session_ends_if_agent_misses_shortened_heartbeat() -> None:
    async with world(1, 1) as made:
        agent = Agent("n1")
        await made.add(agent, "m1")
        session = made.managers["m1"].sessions.of(agent.node)
        assert session is not None
        await set_heartbeat(made, 20)
        await until(lambda: agent.heartbeat == 20)
        await asyncio.sleep(5)
        began = asyncio.get_running_loop().time()
        await set_heartbeat(made, 1)
        await until(lambda: session.ended.is_set())  # the next heartbeat would come in 15 s
        assert asyncio.get_running_loop().time() - began < 3


async def test_heartbeats_are_answered_while_assignments_wait(monkeypatch) -> None:
    async with world(1, 1) as made:
        agent = Agent("n1")
        await made.add(agent, "m1")
        monkeypatch.setattr(AssignmentSender, "_prepare", lambda *_: asyncio.sleep(60))
        await made.task("t1", "n1")
        await asyncio.sleep(0.5)
        before = agent.heartbeat_acks
        await asyncio.sleep(3)
        assert not agent.assignments.tasks
        assert agent.heartbeat_acks == before + 3
