"""Tasks survive the outage of their node or of the managers, unless they were replaced."""

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from manager.orchestration.nodes.node_health import MASS_SILENCE_LIMIT
from shoal.model.container import Mount
from shoal.model.ids import NodeID
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode, ServiceSpec
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState
from tests.builders import make_spec
from tests.simulation.faults import unplug
from tests.simulation.scripted import (
    REPLICAS,
    containers,
    play,
    running,
    start_service,
    until,
    update_service,
)
from tests.simulation.world import World

THREE_MANAGERS, ONE_MANAGER = 3, 8
"""Seeds of worlds with at least two workers."""
VOLUME = (Mount(type="volume", source="data", target="/data"),)


def only_on(node: NodeID) -> Placement:
    return Placement(constraints=(f"node.id=={node}",))


IMMOVABLE: dict[str, Callable[[World], tuple[ServiceSpec, int]]] = {
    "volume": lambda _: (make_spec(mounts=VOLUME), 1),
    "constraint": lambda world: (make_spec(placement=only_on(max(world.hosts))), 1),
    "global": lambda world: (make_spec(mode=ServiceMode(global_=Global())), len(world.hosts)),
    "no room": lambda world: (
        make_spec(replicas=len(world.hosts), placement=Placement(max_replicas=1)),
        len(world.hosts),
    ),
    "job": lambda world: (
        make_spec(
            mode=ServiceMode(replicated_job=ReplicatedJob()),
            placement=only_on(max(world.hosts)),
        ),
        1,
    ),
}


def down_nodes(world: World) -> list[NodeID]:
    return [node.id for node in world.truth.view.nodes() if node.state is NodeState.DOWN]


@pytest.mark.parametrize("kind", IMMOVABLE)
def test_task_without_replacement_survives_outages_of_its_node(kind: str) -> None:
    async def script(world: World) -> None:
        service = await start_service(world, *IMMOVABLE[kind](world))
        node, before = max(running(world, service)), containers(world)
        for seconds in (7, 20):
            async with asyncio.TaskGroup() as group:
                group.create_task(unplug(world, node, seconds))
                async with asyncio.timeout(seconds):
                    await until(lambda: down_nodes(world) == [node])
            await asyncio.sleep(10)
            assert containers(world) == before
            assert {task.id for task in world.truth.view.tasks()} == before

    play(THREE_MANAGERS, script)


def test_replaced_task_stops_when_its_node_returns() -> None:
    async def script(world: World) -> None:
        service = await start_service(world)
        node = max(running(world, service))
        await unplug(world, node, 10)
        await asyncio.sleep(10)
        assert len(containers(world)) == REPLICAS
        assert not world.hosts[node].containers.running()

    play(THREE_MANAGERS, script)


def test_task_stops_as_soon_as_its_abandoned_volume_has_another_node() -> None:
    async def script(world: World) -> None:
        spec = make_spec(mounts=VOLUME, placement=Placement(constraints=("node.role==worker",)))
        service = await start_service(world, spec, 1)
        [node], [lost] = running(world, service), containers(world)
        await update_service(world, service, replace(spec, labels={ABANDON_VOLUMES: node}))
        async with asyncio.TaskGroup() as group:
            group.create_task(unplug(world, node, 10))
            await until(lambda: sum(bool(t.node_id) for t in world.truth.view.tasks()) == 2)
            assert [t.id for t in world.truth.view.tasks() if not t.wanted] == [lost]

    play(THREE_MANAGERS, script)


@pytest.mark.parametrize("seconds", [4.5, 5, 5.25, 5.5, 6, 20, 50])
def test_outage_of_the_only_manager_moves_no_task(seconds: float) -> None:
    async def script(world: World) -> None:
        await start_service(world)
        before = containers(world)
        await unplug(world, world.manager_nodes[0], seconds)
        await asyncio.sleep(20)
        assert not [line for line in world.trace if ": down, " in line]
        assert containers(world) == before

    play(ONE_MANAGER, script, managers=1)


def test_tasks_move_after_a_minute_if_most_nodes_are_really_lost() -> None:
    async def script(world: World) -> None:
        service = await start_service(world)
        for node in tuple(world.hosts)[1:]:
            world.lose_power(node)
        await asyncio.sleep(MASS_SILENCE_LIMIT.seconds)
        assert not down_nodes(world)
        await asyncio.sleep(5)
        assert running(world, service) == [*world.manager_nodes] * REPLICAS

    play(ONE_MANAGER, script, managers=1)


def test_node_still_lost_after_a_manager_outage_is_marked_down() -> None:
    async def script(world: World) -> None:
        world.lose_power(max(world.hosts))
        await unplug(world, world.manager_nodes[0], 6)
        await asyncio.sleep(25)
        assert down_nodes(world) == [max(world.hosts)]

    play(ONE_MANAGER, script, managers=1)
