"""A node that announced the restart of its daemons keeps its tasks while its host answers."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.nodes.membership.restart_records import SETTLE_SECONDS
from manager.state.app_policies.restarting_nodes import is_overdue, restarting_nodes
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.nodes.restarts import RESTART_LIMIT, NodeRestart
from tests.simulation.faults import (
    NETWORK,
    PROCESSES,
    RESTARTS,
    STORE,
    start_daemons,
    stop_daemons,
    unplug,
)
from tests.simulation.scripted import REPLICAS, containers, play, running, start_service, until
from tests.simulation.test_reboots import seconds_of
from tests.simulation.test_short_outages import ONE_MANAGER, THREE_MANAGERS, down_nodes
from tests.simulation.world import World, simulate

USUAL_FAILOVER = 7
UNANNOUNCED = 16


def was_any_node_down(world: World) -> bool:
    return any(": down, " in line for line in world.trace)


async def stopped_worker(world: World) -> NodeID:
    """Start a service, and stop the daemons of a worker that runs a task of it."""
    node = max(running(world, await start_service(world)))
    assert node not in world.manager_nodes
    await stop_daemons(world, node)
    return node


def until_down(world: World, node: NodeID):
    return until(lambda: node in down_nodes(world))


def test_restarting_node_keeps_its_tasks_through_a_leader_change_and_a_short_outage():
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        before = containers(world)
        await asyncio.sleep(20)
        leader = NodeID(world.truth.leader)
        world.kill_manager(leader)
        await asyncio.sleep(10)
        world.start_manager(leader)
        await unplug(world, node, 3)
        await asyncio.sleep(20)
        assert [n.id for n in restarting_nodes(world.truth.view)] == [node]
        start_daemons(world, node)
        await asyncio.sleep(SETTLE_SECONDS + 5)
        assert containers(world) == before
        assert not was_any_node_down(world)
        assert not world.truth.view.all_keyed(NodeRestart)

    play(THREE_MANAGERS, script)


@pytest.mark.slow
def test_node_that_stays_stopped_is_down_after_the_limit_and_probes_write_nothing():
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        await asyncio.sleep(UNANNOUNCED)
        assert is_overdue(world.truth.view, world.truth.view.node(node))
        revision = world.etcd.state.revision
        await asyncio.sleep(RESTART_LIMIT.seconds - UNANNOUNCED - 5)
        assert not down_nodes(world)
        assert world.etcd.state.revision == revision
        await asyncio.sleep(10)
        assert down_nodes(world) == [node]
        assert not world.truth.view.all_keyed(NodeRestart)

    play(ONE_MANAGER, script, managers=1)


@pytest.mark.parametrize("after", [0, 3, 20.5])
def test_host_that_dies_during_its_restart_fails_over_as_fast_as_usual(after):
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        await asyncio.sleep(after)
        world.lose_power(node)
        assert await seconds_of(until_down(world, node)) <= USUAL_FAILOVER

    play(THREE_MANAGERS, script)


def test_dead_host_fails_over_as_fast_as_usual_while_most_nodes_restart():
    async def script(world: World) -> None:
        workers = [node for node in world.hosts if node not in world.manager_nodes]
        for node in workers:
            await stop_daemons(world, node)
        await asyncio.sleep(20)
        world.lose_power(workers[0])
        assert await seconds_of(until_down(world, workers[0])) <= USUAL_FAILOVER
        assert down_nodes(world) == workers[:1]

    play(ONE_MANAGER, script, managers=1)


@pytest.mark.parametrize(("number", "managers"), [(ONE_MANAGER, 1), (THREE_MANAGERS, 3)])
def test_restart_of_all_nodes_moves_no_task_although_workers_found_no_manager(number, managers):
    async def script(world: World) -> None:
        await start_service(world)
        before = containers(world)
        for node in world.hosts:
            await stop_daemons(world, node)
        await asyncio.sleep(20)
        for node in world.manager_nodes:
            world.start_manager(node)
        await asyncio.sleep(20)
        for node in world.manager_nodes:
            start_daemons(world, node)
        await asyncio.sleep(SETTLE_SECONDS + 20)
        for node in world.hosts:
            start_daemons(world, node)
        await asyncio.sleep(5)
        assert containers(world) == before
        assert not was_any_node_down(world)

    play(number, script, managers=managers)


def test_crash_after_a_finished_restart_gets_no_extra_time():
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        await asyncio.sleep(5)
        start_daemons(world, node)
        await asyncio.sleep(SETTLE_SECONDS + 2)
        world.hosts[node].kill()
        assert await seconds_of(until_down(world, node)) <= UNANNOUNCED

    play(THREE_MANAGERS, script)


def test_drain_ends_the_wait_for_a_restarting_node():
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        await asyncio.sleep(20)
        manager = next(iter(world.managers.values()))
        known = manager.memory.node(node)
        drained = replace(known.spec, availability="drain")
        world.expected.wants_node(node, drained)
        await manager.operations.nodes.update(node, drained, known.version)
        await asyncio.sleep(USUAL_FAILOVER)
        assert down_nodes(world) == [node]
        assert len(containers(world) - set(world.hosts[node].containers.running())) == REPLICAS

    play(THREE_MANAGERS, script)


def test_stopped_node_can_be_removed_as_early_as_one_that_announced_nothing():
    async def script(world: World) -> None:
        node = await stopped_worker(world)
        nodes = next(iter(world.managers.values())).operations.nodes
        world.expected.wants_node_removal(node)
        await asyncio.sleep(5)
        with pytest.raises(FailedPrecondition, match="is not down"):
            await nodes.remove(node, force=False)
        await asyncio.sleep(UNANNOUNCED - 5)
        await nodes.remove(node, force=False)
        await until(lambda: not world.truth.view.all_keyed(NodeRestart))

    play(THREE_MANAGERS, script)


@pytest.mark.seeds(1, full=100, fresh=30)
def test_cluster_keeps_its_guarantees_through_restarts_and_absent_agents(seed):
    others = ((), PROCESSES, (*STORE, *NETWORK))[seed % 3]
    history = simulate(seed, faults=(*RESTARTS, *RESTARTS, *others))
    assert not history.violations, history.report()
