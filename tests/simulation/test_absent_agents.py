"""An app's last task keeps its requests while its node is down and its host answers."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from shoal.model.apps.versions import APP_LABEL, SHOAL_DEPLOY, AppVersion
from shoal.model.changes import Create
from shoal.model.ids import NodeID, ServiceID
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState
from tests.simulation.faults import start_daemons, stop_daemons
from tests.simulation.scripted import (
    containers,
    play,
    running,
    start_service,
    until,
    update_service,
)
from tests.simulation.test_reboots import published, seconds_of, write
from tests.simulation.test_restarts import USUAL_FAILOVER, until_down
from tests.simulation.test_short_outages import ONE_MANAGER, THREE_MANAGERS, VOLUME, down_nodes
from tests.simulation.world import World

ON_WORKERS = Placement(constraints=("node.role==worker",))
PINNED = published(mounts=VOLUME, placement=ON_WORKERS, labels={APP_LABEL: "blog"})


async def deployed(world: World, spec=PINNED, tasks: int = 1) -> tuple[ServiceID, NodeID]:
    """Start a service of an app; return it, and the last node that runs a task of it."""
    version = AppVersion(
        id=AppVersion.id_for("blog/1"), app="blog", number=1, source=SHOAL_DEPLOY
    )
    await write(world, Create(version))
    service = await start_service(world, spec, tasks)
    await asyncio.sleep(1)
    return service, max(running(world, service))


def backends(world: World) -> list[NodeID]:
    """Return the nodes to which the first manager's kernel sends requests."""
    ports = world.hosts[world.manager_nodes[0]].host_network.ingress.ports
    return [backend.node_id for port in ports for backend in port.backends]


async def always_routed(world: World, node: NodeID, seconds: int) -> None:
    for _ in range(seconds * 10):
        assert backends(world) == [node]
        await asyncio.sleep(0.1)


def test_pinned_task_keeps_its_requests_through_a_leader_change_and_probes_write_nothing():
    async def script(world: World) -> None:
        _, node = await deployed(world)
        before = containers(world)
        world.hosts[node].kill()
        await always_routed(world, node, 20)
        assert down_nodes(world) == [node]
        revision = world.etcd.state.revision
        await always_routed(world, node, 10)
        assert world.etcd.state.revision == revision
        leader = NodeID(world.truth.leader)
        world.kill_manager(leader)
        await always_routed(world, node, 10)
        start_daemons(world, leader)
        start_daemons(world, node)
        await always_routed(world, node, 5)
        assert containers(world) == before

    play(THREE_MANAGERS, script)


def test_routing_ends_when_the_host_dies_and_does_not_resume_after_a_boot_without_shoal():
    async def script(world: World) -> None:
        _, node = await deployed(world)
        world.hosts[node].kill()
        await always_routed(world, node, 20)
        world.lose_power(node)
        assert await seconds_of(until(lambda: not backends(world))) <= USUAL_FAILOVER
        world.network.gain_power(node)
        await asyncio.sleep(10)
        assert not backends(world)

    play(THREE_MANAGERS, script)


def test_routing_ends_when_the_volume_is_given_up():
    async def script(world: World) -> None:
        service, node = await deployed(world)
        world.hosts[node].kill()
        await always_routed(world, node, 20)
        labels = {**PINNED.labels, ABANDON_VOLUMES: node}
        await update_service(world, service, replace(PINNED, labels=labels))
        await asyncio.sleep(3)
        (backend,) = backends(world)
        assert backend != node

    play(THREE_MANAGERS, script)


def test_task_gets_requests_only_while_no_other_task_of_its_service_serves():
    async def script(world: World) -> None:
        workers = [node for node in world.hosts if node not in world.manager_nodes]
        spread = replace(ON_WORKERS, max_replicas=1)
        spec = published(replicas=len(workers), placement=spread, labels=PINNED.labels)
        _, node = await deployed(world, spec, len(workers))
        others = [worker for worker in workers if worker != node]
        world.hosts[node].kill()
        await until_down(world, node)
        await asyncio.sleep(1)
        assert sorted(backends(world)) == others
        for other in others:
            world.lose_power(other)
        await asyncio.sleep(USUAL_FAILOVER + 1)
        assert backends(world) == [node]
        world.power_on(others[0])
        await asyncio.sleep(15)
        assert backends(world) == others[:1]

    play(THREE_MANAGERS, script)


def test_service_of_docker_loses_its_requests_as_in_swarm():
    async def script(world: World) -> None:
        (node,) = running(world, await start_service(world, replace(PINNED, labels={}), 1))
        world.hosts[node].kill()
        await until_down(world, node)
        await asyncio.sleep(1)
        assert not backends(world)

    play(THREE_MANAGERS, script)


@pytest.mark.slow
def test_task_keeps_its_requests_when_most_agents_are_away():
    async def script(world: World) -> None:
        _, node = await deployed(world)
        for worker in tuple(world.hosts)[1:]:
            world.hosts[worker].kill()
        await always_routed(world, node, 70)
        assert node in down_nodes(world)

    play(ONE_MANAGER, script, managers=1)


@pytest.mark.slow
@pytest.mark.seeds(1, full=20, fresh=10)
def test_pinned_task_is_routed_exactly_while_its_container_runs(seed):
    async def script(world: World) -> None:
        _, node = await deployed(world)
        rng = random.Random(seed)
        for _ in range(6):
            match rng.choice(("crash", "stop", "power cut", "start", "start", "leader")):
                case "crash":
                    world.hosts[node].kill()
                case "stop":
                    await stop_daemons(world, node)
                case "power cut":
                    world.lose_power(node)
                case "start":
                    world.power_on(node)
                case _:
                    world.kill_manager(leader := NodeID(world.truth.leader))
                    await asyncio.sleep(5)
                    world.start_manager(leader)
            await asyncio.sleep(20)
            runs = [name for name, host in world.hosts.items() if host.containers.running()]
            assert backends(world) == runs
            assert runs in ([node], [])
            assert runs or world.truth.view.node(node).state is NodeState.DOWN

    play(THREE_MANAGERS, script)
