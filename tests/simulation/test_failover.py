"""Failover times, in virtual time. `scripts/bench failover` measures real hosts."""

import asyncio

import pytest

from shoal.model.ids import NodeID
from tests.simulation.scripted import REPLICAS, play, running, start_service, until
from tests.simulation.world import World

pytestmark = pytest.mark.parametrize("number", [3, 4])
"""Worlds with three managers and some workers."""


@pytest.mark.parametrize("role", ["leader", "follower", "worker"])
def test_tasks_of_a_lost_node_are_replaced_within_eight_seconds(number: int, role: str) -> None:
    async def script(world: World) -> None:
        service = await start_service(world)
        roles = dict.fromkeys(world.manager_nodes, "follower")
        roles[NodeID(world.truth.leader)] = "leader"
        hosts = running(world, service)
        world.lose_power(min(node for node in hosts if roles.get(node, "worker") == role))
        async with asyncio.timeout(8):
            await until(lambda: len(running(world, service)) == REPLICAS)

    play(number, script)


def test_a_lost_leader_delays_a_service_by_less_than_five_seconds(number: int) -> None:
    async def script(world: World) -> None:
        world.lose_power(NodeID(world.truth.leader))
        async with asyncio.timeout(5):
            await start_service(world)

    play(number, script)


@pytest.mark.parametrize(("fault", "seconds"), [("session", 0.5), ("manager", 1), ("store", 2)])
def test_agent_reconnects_within_the_deadline(number: int, fault: str, seconds: float) -> None:
    async def script(world: World) -> None:
        worker, managers = max(world.hosts), world.managers.values()
        [(manager, old)] = [
            (candidate, own) for candidate in managers if (own := candidate.sessions.of(worker))
        ]
        if fault == "manager":
            world.kill_manager(manager.node)
        else:
            old.end()
        if fault == "store":  # a manager without its store makes agents wait
            next(other for other in managers if other is not manager).kv.reachable = False

        def is_back() -> bool:
            node = world.truth.view.node(worker)
            return bool(node and node.session and node.session.session != old.id)

        async with asyncio.timeout(seconds):
            await until(is_back)

    play(number, script)
