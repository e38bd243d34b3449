"""An update of a service with a task on every node completes while one node is cut off."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.defaults import image_of
from shoal.model.spec.service import EndpointSpec, PortConfig
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState, UpdateState
from tests.builders import make_spec
from tests.simulation.faults import unplug
from tests.simulation.scripted import play, start_service, until, update_service
from tests.simulation.test_short_outages import THREE_MANAGERS
from tests.simulation.world import World

HOST_PORT = PortConfig(target_port=80, published_port=9000, publish_mode="host")


def spec_of(kind, image, replicas):
    if kind == "limit":
        return make_spec(image=image, replicas=replicas, placement=Placement(max_replicas=1))
    spec = make_spec(image=image, replicas=replicas)
    return replace(spec, endpoint_spec=EndpointSpec(ports=(HOST_PORT,)))


def images_on(world, node):
    tasks = map(world.truth.view.task, world.hosts[node].containers.running())
    return [image_of(task.service_spec) for task in tasks]


@pytest.mark.parametrize("is_during", [False, True], ids=["before", "during"])
@pytest.mark.parametrize("kind", ["limit", "host-mode port"])
def test_update_completes_without_a_node_which_then_gets_the_release(kind, is_during):
    async def script(world: World) -> None:
        count, view = len(world.hosts), world.truth.view
        service = await start_service(world, spec_of(kind, "web", count), count)
        lost = max(world.hosts.keys() - world.manager_nodes)
        async with asyncio.TaskGroup() as group:
            outage = group.create_task(unplug(world, lost, 90))
            await until(lambda: is_during or view.node(lost).state is NodeState.DOWN)
            await update_service(world, service, spec_of(kind, "web:2", count))
            await asyncio.sleep(80)
            assert not outage.done()
            assert view.service(service).update_status.state is UpdateState.COMPLETED
            assert all(images_on(world, n) == ["web:2"] for n in world.hosts if n != lost)
        await asyncio.sleep(30)
        assert all(images_on(world, node) == ["web:2"] for node in world.hosts)

    play(THREE_MANAGERS, script)
