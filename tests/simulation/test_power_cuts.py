"""A power cut that ends before the node is marked down does not count as a task failure."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.ids import ServiceID
from shoal.model.spec.service import Global, GlobalJob, ReplicatedJob, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement, RestartPolicy
from shoal.model.states import UpdateState
from tests.builders import SECOND, make_spec
from tests.simulation.scripted import play, running, start_service, until, update_service
from tests.simulation.world import World

MODES = {
    "replicated": None,
    "global": ServiceMode(global_=Global()),
    "replicated-job": ServiceMode(replicated_job=ReplicatedJob()),
    "global-job": ServiceMode(global_job=GlobalJob()),
}


def on_worker(world: World) -> Placement:
    return Placement(constraints=(f"node.id=={max(world.hosts)}",))


async def cut_power(world: World, service: ServiceID) -> None:
    """Reboot the worker, and wait until a container of the service runs there again."""
    worker = max(world.hosts)
    world.lose_power(worker)
    await asyncio.sleep(1)
    world.power_on(worker)
    async with asyncio.timeout(3):
        await until(lambda: bool(world.hosts[worker].containers.running()))
        await asyncio.sleep(1)
    assert running(world, service) == [worker]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("condition", ["on-failure", "none"])
def test_power_cuts_use_no_restart_attempts(mode: str, condition: str) -> None:
    async def script(world: World) -> None:
        policy = RestartPolicy(condition=condition, max_attempts=1, delay=5 * SECOND)
        spec = make_spec(mode=MODES[mode], restart=policy, placement=on_worker(world))
        service = await start_service(world, spec, 1)
        for _ in range(3):
            await asyncio.sleep(5)
            await cut_power(world, service)

    play(3, script)


def test_power_cut_does_not_trigger_update_rollback() -> None:
    async def script(world: World) -> None:
        config = UpdateConfig(monitor=20 * SECOND, failure_action="rollback")
        spec = make_spec(update=config, placement=on_worker(world))
        service = await start_service(world, spec, 1)
        template = replace(spec.task_template, force_update=1)
        await update_service(world, service, replace(spec, task_template=template))
        await asyncio.sleep(8)
        await cut_power(world, service)
        await asyncio.sleep(20)
        updated = world.truth.view.service(service)
        assert updated is not None
        assert updated.update_status is not None
        assert updated.update_status.state is UpdateState.COMPLETED

    play(3, script)
