"""A node without a manager restarts a crashed container, and its volume keeps one writer."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from agent.task.manager import TaskManager
from shoal.model.states import TaskState
from tests.doubles.fake_controller import KILLED
from tests.simulation.faults import FaultInjector, unplug
from tests.simulation.releases.scripts import THREE_MANAGERS
from tests.simulation.releases.users import NO_CANARY
from tests.simulation.renames.world import APP, simulate
from tests.simulation.scripted import until

OUTAGES = ("no quorum", "agent cut off", "short outage", "manager", "agent", "weather")


def writers(world):
    return [
        (node, container)
        for node, host in world.hosts.items()
        for container in host.containers.containers.values()
        if container.runs
        and any(mount.source == f"{APP}_data" for mount in container.task.container.mounts)
    ]


async def deployed(world):
    """Return the node and container of the app's task, once its spec has worked."""
    assert (await world.developers[APP].deploy(options=NO_CANARY)).succeeded
    await asyncio.sleep(10)
    [found] = writers(world)
    return found


def play(script, seed=THREE_MANAGERS):
    history = simulate(seed, script=script)
    assert not history.violations, history.report()


def test_manager_replaces_a_crashed_task():
    async def script(world):
        _, container = await deployed(world)
        container.end(KILLED)
        await asyncio.sleep(0.5)
        assert world.truth.view.task(container.task.id).status.state is TaskState.FAILED
        await until(lambda: writers(world))
        assert world.restarts.count == 0

    play(script)


@pytest.mark.parametrize("noticed", [False, True])
def test_node_restarts_a_crashed_task_while_the_store_has_no_quorum(noticed):
    async def script(world):
        node, container = await deployed(world)
        world.etcd.quorum = False
        await asyncio.sleep(30 * noticed)
        container.end(KILLED)
        await asyncio.sleep(6)
        assert container.runs
        world.etcd.quorum = True
        await asyncio.sleep(40)
        assert writers(world) == [(node, container)]
        assert world.truth.view.task(container.task.id).status.state is TaskState.RUNNING

    play(script)


@pytest.mark.slow
def test_manager_that_returns_during_the_delay_replaces_the_task():
    async def script(world):
        node, container = await deployed(world)
        async with asyncio.TaskGroup() as group:
            group.create_task(unplug(world, node, 1))
            await asyncio.sleep(0.1)
            container.end(KILLED)
        await until(lambda: writers(world))
        assert world.restarts.count == 0

    play(script)


@pytest.mark.slow
def test_task_that_crashed_before_a_boot_waits_for_a_manager():
    async def script(world):
        node, container = await deployed(world)
        world.etcd.quorum = False
        container.end(KILLED)
        await asyncio.sleep(1)
        world.lose_power(node)
        world.power_on(node)
        world.etcd.quorum = False
        await asyncio.sleep(60)
        assert not writers(world)

    play(script)


@pytest.mark.slow
def test_restarted_task_stays_when_its_node_returns_and_gets_the_next_update():
    async def script(world):
        node, container = await deployed(world)
        async with asyncio.TaskGroup() as group:
            group.create_task(unplug(world, node, 30))
            container.end(KILLED)
        await asyncio.sleep(10)
        assert writers(world) == [(node, container)]
        assert (await world.developers[APP].deploy(options=NO_CANARY)).succeeded
        [(_, new)] = writers(world)
        assert new.task.container.image == world.developers[APP].image

    play(script)


@pytest.mark.slow
def test_restarted_task_that_was_moved_stops_when_its_node_returns():
    def cache(world):
        return [
            (node, container)
            for node, host in world.hosts.items()
            for container in host.containers.containers.values()
            if container.runs and container.task.service_name == f"{APP}_db"
        ]

    async def script(world):
        world.developers[APP].others = ["db"]
        await deployed(world)
        [(node, container)] = cache(world)
        async with asyncio.TaskGroup() as group:
            group.create_task(unplug(world, node, 30))
            container.end(KILLED)
            await asyncio.sleep(25)
            assert len(cache(world)) == 2
        await asyncio.sleep(20)
        assert len(cache(world)) == 1
        assert not container.runs

    play(script)


async def crashes_and_outages(world, seed):
    rng = random.Random(seed)
    await deployed(world)
    async with asyncio.TaskGroup() as group:
        work = [FaultInjector(world, random.Random(rng.random()), OUTAGES).run() for _ in "ab"]
        acting = [group.create_task(job) for job in (*work, rename_now_and_then(world, rng))]
        for _ in range(30):
            await asyncio.sleep(rng.uniform(0.1, 8))
            for _, container in writers(world):
                container.end(KILLED)
        for task in acting:
            task.cancel()


async def rename_now_and_then(world, rng):
    user = world.developers[APP]
    while True:
        await asyncio.sleep(rng.uniform(5, 30))
        user.owner = rng.choice(("web", "db"))
        await user.deploy(options=NO_CANARY, patience=1.0)


@pytest.mark.slow
@pytest.mark.seeds(2, full=6, fresh=40)
def test_volume_has_one_writer_under_crashes_and_outages(seed):
    play(lambda world: crashes_and_outages(world, seed), seed)


@pytest.mark.slow
def test_checks_notice_a_restart_after_the_end_was_reported(monkeypatch):
    async def report_the_end(manager):
        ended = replace(manager.status, state=TaskState.FAILED)
        manager._report(manager.task.id, ended)
        await asyncio.sleep(1)
        return False

    def ignore_stops(update):
        return lambda manager, task: (
            task.desired_state is TaskState.SHUTDOWN or update(manager, task)
        )

    async def script(world):
        _, container = await deployed(world)
        container.end(KILLED)
        await asyncio.sleep(2)

    monkeypatch.setattr(TaskManager, "_report_exit", report_the_end)
    monkeypatch.setattr(TaskManager, "update", ignore_stops(TaskManager.update))
    violations = simulate(THREE_MANAGERS, script=script).violations
    assert any("started it again" in violation for violation in violations)
