"""Orderly shutdowns: tasks move first, the others leave rotation, and nobody waits in vain."""

import asyncio
from collections.abc import Awaitable

import pytest
from msgspec.structs import replace

from manager.orchestration.nodes.shutdowns import moves_are_done
from manager.state.serving import gets_requests
from manager.state.view import is_shutting_down
from shoal.model.changes import Change, Create, Delete, Group
from shoal.model.ids import NodeID, ServiceID
from shoal.model.shutdowns import MOVE_SECONDS, RETURN_TIME, NodeShutdown
from shoal.model.spec.service import (
    EndpointSpec,
    Global,
    PortConfig,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.spec.task import Placement, RestartPolicy
from tests.builders import make_spec
from tests.doubles.fake_controller import Behaviour
from tests.simulation.faults import NETWORK, PROCESSES, SHUTDOWNS, STORE, shut_down
from tests.simulation.scripted import containers, play, running, start_service, until
from tests.simulation.virtual_time import VirtualClock
from tests.simulation.world import World, simulate

THREE_MANAGERS = 3
"""A seed whose cluster has three managers and some workers."""
START_FIRST = UpdateConfig(order="start-first")


def published(**fields: object) -> ServiceSpec:
    ports = (PortConfig(target_port=80, published_port=8080),)
    return replace(make_spec(**fields), endpoint_spec=EndpointSpec(ports=ports))


async def seconds_of(work: Awaitable[object]) -> float:
    began = asyncio.get_running_loop().time()
    await work
    return asyncio.get_running_loop().time() - began


def serving(world: World, service: ServiceID) -> list[NodeID]:
    """Return the nodes of the tasks that get requests, also of those that are off."""
    view = world.truth.view
    return [t.node_id for t in view.tasks_of_service(service) if gets_requests(view, t)]


async def write(world: World, change: Change) -> None:
    manager = next(iter(world.managers.values()))
    outcome = await manager.commit.commit([Group((change,), "a test")])
    assert not outcome.conflicts


async def request_reboot(world: World, node: NodeID) -> None:
    record = NodeShutdown(
        id=NodeShutdown.id_for(node),
        created_at=VirtualClock().now(),
        boot_id=str(world.hosts[node].boots),
        is_requested=True,
    )
    await write(world, Create(record))


@pytest.mark.parametrize("faults", [(), PROCESSES, (*STORE, *NETWORK)], ids=len)
@pytest.mark.seeds(1, full=40, fresh=20)
def test_no_invariant_is_violated_by_reboots(seed: int, faults: tuple[str, ...]) -> None:
    history = simulate(seed, faults=(*SHUTDOWNS * max(1, len(faults) // 2), *faults))
    assert not history.violations, history.report()


def test_start_first_service_always_serves_while_each_node_reboots() -> None:
    async def script(world: World) -> None:
        service = await start_service(world, published(image="slow", update=START_FIRST), 1)

        async def watch() -> None:
            while True:
                nodes = serving(world, service)
                assert nodes
                assert all(world.hosts[node].powered for node in nodes)
                await asyncio.sleep(0.02)

        async with asyncio.TaskGroup() as group:
            watching = group.create_task(watch())
            for node in (*running(world, service), NodeID(world.truth.leader), *world.hosts):
                assert await seconds_of(shut_down(world, node)) < 10
                await asyncio.sleep(3)
                world.power_on(node)
                await until(lambda node=node: not is_shutting_down(world.truth.view, node))
                await asyncio.sleep(2)
            watching.cancel()

    play(THREE_MANAGERS, script)


def test_stop_first_task_runs_elsewhere_before_its_node_is_off() -> None:
    async def script(world: World) -> None:
        spec = make_spec(image="slow", restart=RestartPolicy(condition="none"))
        service = await start_service(world, spec, 1)
        (node,) = running(world, service)
        await shut_down(world, node)
        assert len(running(world, service)) == 1

    play(THREE_MANAGERS, script)


@pytest.mark.parametrize(
    "mode", [None, ServiceMode(global_=Global())], ids=["replica", "global"]
)
def test_task_that_stays_leaves_rotation_first_and_returns(mode: ServiceMode | None) -> None:
    async def script(world: World) -> None:
        node = max(world.hosts)
        placement = Placement(constraints=(f"node.id=={node}",))
        spec = published(
            mode=mode, placement=placement, restart=RestartPolicy(condition="none")
        )
        service = await start_service(world, spec, 1)
        await shut_down(world, node)
        for host in world.hosts.values():
            assert not any(port.backends for port in host.host_network.ingress.ports)
        await asyncio.sleep(30)
        world.power_on(node)
        async with asyncio.timeout(5):
            await until(lambda: serving(world, service) == [node])

    play(THREE_MANAGERS, script)


def test_requested_shutdown_moves_only_what_can_move_and_can_be_undone() -> None:
    async def script(world: World) -> None:
        node, view = max(world.hosts), world.truth.view
        placement = Placement(constraints=(f"node.id=={node}",))
        pinned = await start_service(world, published(name="db", placement=placement), 1)
        spec = make_spec(image="slow", update=START_FIRST, replicas=12)
        web = await start_service(world, spec, 12)
        before = containers(world)
        assert node in running(world, web)

        await request_reboot(world, node)
        await until(lambda: any(task.moves for task in view.tasks()))
        assert not moves_are_done(view, node)
        await write(world, Delete(view.keyed(NodeShutdown, node)))
        await asyncio.sleep(10)
        assert containers(world) == before

        await request_reboot(world, node)
        await until(lambda: moves_are_done(view, node))
        assert node not in running(world, web)
        await asyncio.sleep(RETURN_TIME.seconds / 5)
        assert serving(world, pinned) == [node]
        await shut_down(world, node)
        assert serving(world, pinned) == []

    play(THREE_MANAGERS, script)


def test_restart_of_the_agent_moves_nothing() -> None:
    async def script(world: World) -> None:
        await start_service(world, make_spec(update=START_FIRST, replicas=8), 8)
        before, host = containers(world), world.hosts[max(world.hosts)]
        host.kill()
        await asyncio.sleep(2)
        host.begin()
        await asyncio.sleep(10)
        assert containers(world) == before

    play(THREE_MANAGERS, script)


def test_hosts_that_shut_down_together_do_not_wait_for_each_other() -> None:
    async def script(world: World) -> None:
        await start_service(world, make_spec(image="slow", update=START_FIRST, replicas=8), 8)

        async def shut_down_all() -> None:
            async with asyncio.TaskGroup() as group:
                for node in world.hosts:
                    group.create_task(shut_down(world, node))

        assert await seconds_of(shut_down_all()) < 5

    play(THREE_MANAGERS, script)


@pytest.mark.parametrize(("lost_for", "limit"), [(0, 5), (20, 0.1)])
def test_host_does_not_wait_without_a_quorum(lost_for: float, limit: float) -> None:
    async def script(world: World) -> None:
        await start_service(world)
        world.etcd.quorum = False
        await asyncio.sleep(lost_for)
        assert await seconds_of(world.hosts[max(world.hosts)].wait_for_moves()) < limit
        world.hosts[max(world.hosts)].kill()

    play(THREE_MANAGERS, script)


@pytest.mark.slow
def test_move_that_never_ends_is_given_up_in_time_to_leave_rotation(monkeypatch) -> None:
    async def script(world: World) -> None:
        service = await start_service(world, published(update=START_FIRST), 1)
        (node,) = running(world, service)
        for host in world.hosts.values():
            monkeypatch.setattr(host.containers, "_behaviour", lambda _: Behaviour(prepare=100))
        assert 60 < await seconds_of(shut_down(world, node)) < MOVE_SECONDS
        assert serving(world, service) == []

    play(THREE_MANAGERS, script)
