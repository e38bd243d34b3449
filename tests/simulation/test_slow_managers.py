"""A slow manager keeps leading if it is alone, and repeated changes of leader slow down."""

import asyncio

import pytest

from shoal.model.ids import NodeID
from shoal.model.nodes.leader_losses import RECENT, LeaderLosses
from shoal.model.states import NodeState
from tests.simulation.scripted import containers, play, start_service, until
from tests.simulation.virtual_time import virtual_loop
from tests.simulation.world import World

ONE_MANAGER, THREE_MANAGERS = 2, 3
"""Seeds of such worlds."""


def test_only_manager_keeps_its_epoch_and_its_nodes_while_its_store_stalls() -> None:
    async def script(world: World) -> None:
        await start_service(world)
        [manager] = world.managers.values()
        epoch, before = manager.memory.epoch, containers(world)
        for _ in range(3):
            manager.kv.reachable = False
            await asyncio.sleep(40)
            manager.kv.reachable = True
            await asyncio.sleep(5)  # the nodes' grace periods begin, and outlast the next stall
        await until(lambda: all(node.is_connected for node in manager.memory.nodes()))
        assert (manager.memory.epoch, containers(world)) == (epoch, before)
        assert [line for line in world.trace if ": down, " in line] == []

    play(ONE_MANAGER, script, managers=1)


def test_pause_of_the_leaders_machine_does_not_use_up_a_grace_period() -> None:
    async def script(world: World) -> None:
        await start_service(world)
        [manager] = world.managers.values()
        worker = max(world.hosts)
        world.lose_power(worker)
        await until(lambda: manager.memory.node(worker).lost_since is not None)
        virtual_loop().pass_time(120)
        await asyncio.sleep(1)
        assert manager.memory.node(worker).state is NodeState.READY
        async with asyncio.timeout(70):
            await until(lambda: manager.memory.node(worker).state is NodeState.DOWN)

    play(ONE_MANAGER, script, managers=1)


async def _stall_leader(world: World, seconds: float) -> bool:
    """Return whether the leader has changed."""
    manager = world.managers[NodeID(world.truth.leader)]
    epoch, manager.kv.reachable = manager.memory.epoch, False
    await asyncio.sleep(seconds)
    manager.kv.reachable = True
    await asyncio.sleep(6)
    return manager.memory.epoch != epoch


async def _problems(world: World) -> list[str]:
    manager = world.managers[NodeID(world.truth.leader)]
    return [problem.id for problem in await manager.problems.current()]


@pytest.mark.slow
def test_changes_of_leader_slow_down_and_are_a_problem_until_one_lasts() -> None:
    async def script(world: World) -> None:
        assert [await _stall_leader(world, 5) for _ in range(4)] == [True, True, False, False]
        assert "leader/unsteady" not in await _problems(world)
        assert await _stall_leader(world, 12)
        assert "leader/unsteady" in await _problems(world)
        assert await _stall_leader(world, 22), "a leader that hangs is still replaced"
        await asyncio.sleep(120)
        assert "leader/unsteady" not in await _problems(world)
        await asyncio.sleep(480)
        assert await _stall_leader(world, 5), "the lease is short again"

    play(THREE_MANAGERS, script)


def test_restarts_of_leaders_are_no_losses() -> None:
    async def script(world: World) -> None:
        for _ in range(4):
            world.kill_manager(leader := NodeID(world.truth.leader))
            await asyncio.sleep(3)
            world.start_manager(leader)
            await asyncio.sleep(5)
        assert world.truth.view.keyed(LeaderLosses, RECENT) is None

    play(THREE_MANAGERS, script)
