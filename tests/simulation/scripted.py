"""Runs a simulated cluster with a script in place of its random users and faults."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import override

from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from tests import polling
from tests.builders import make_spec
from tests.simulation.components import REAL, Components
from tests.simulation.world import World, run_world

REPLICAS = 6


def play(
    number: int,
    script: Callable[[World], Awaitable[None]],
    managers: int = 3,
    components: Components = REAL,
    table: Sequence[Row] = TABLE,
) -> None:
    """Run the script in the world of a seed, which must have `managers` and some workers."""

    class ScriptedWorld(World):
        @override
        async def _turmoil(self) -> None:
            assert len(self.hosts) > len(self.manager_nodes) == managers
            await script(self)

    world = run_world(lambda group: ScriptedWorld(number, table, components, group))
    assert not world.truth.violations, "\n".join([*world.trace[-60:], *world.truth.violations])


until = partial(polling.until, seconds=None, pause=0.05)


def running(world: World, service: ServiceID) -> list[NodeID]:
    """Return the node of each task that runs on a host with power."""
    return [
        task.node_id
        for task in world.truth.view.tasks()
        if (task.service_id, task.status.state) == (service, TaskState.RUNNING)
        and task.node_id
        and world.hosts[task.node_id].powered
    ]


async def start_service(
    world: World, spec: ServiceSpec | None = None, tasks: int = REPLICAS
) -> ServiceID:
    """Create a service, and wait until `tasks` tasks are running."""
    spec = spec or make_spec(image="web", replicas=tasks)
    world.expected.wants_service(spec)
    service = await next(iter(world.managers.values())).operations.services.create(spec)
    world.expected.has_service(service, spec)
    await until(lambda: len(running(world, service)) == tasks)
    return service


async def update_service(world: World, service: ServiceID, spec: ServiceSpec) -> None:
    manager = next(iter(world.managers.values()))
    current = manager.memory.service(service)
    assert current is not None
    await world.user().change(manager, current, spec)


def containers(world: World) -> set[TaskID]:
    """Return the tasks whose containers really run, regardless of their stored status."""
    return {task for host in world.hosts.values() for task in host.containers.running()}
