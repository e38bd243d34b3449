"""What a node starts after a boot without a quorum, and what the first manager then does."""

import asyncio
import errno
from datetime import timedelta

import pytest
from msgspec.structs import replace

from agent.task.manager import TaskManager
from shoal.model.errors import Conflict
from shoal.model.states import Availability, TaskState
from tests.polling import until
from tests.simulation.boots.world import ALONE_SECONDS, DB, WEB, simulate
from tests.simulation.releases.users import NO_CANARY


def play(script):
    history = simulate(1, script)
    assert not history.violations, history.report()


def services_at_home(world):
    containers = world.hosts[world.home].containers.containers.values()
    return sorted(container.task.service_name for container in containers if container.runs)


def disk(world):
    return world.hosts[world.home].disk


@pytest.mark.slow
@pytest.mark.seeds(4, full=40, fresh=200)
def test_no_boot_gives_a_volume_a_second_writer(seed):
    history = simulate(seed)
    assert not history.violations, history.report()


def test_site_starts_by_itself_and_database_on_command_and_both_stay():
    async def script(world):
        before = world.running(DB), world.running(WEB)
        world.lose_power(world.manager)
        for _ in range(2):
            await world.boot(world.home)
            await asyncio.sleep(25)
            assert services_at_home(world) == []
            await asyncio.sleep(10)
            assert services_at_home(world) == [WEB]
        problem = disk(world).problem
        assert problem.reason == (
            f"Running here: {WEB}. Waiting, because they have data or must not run twice: {DB}."
        )
        assert problem.remedies[0].command == f"docker start {DB}.1.{before[0][0][1]}"
        await world.docker_start(world.home)
        assert disk(world).problem.reason == f"Running here: {DB}, {WEB}."
        world.power_on(world.manager)
        await asyncio.sleep(60)
        assert (world.running(DB), world.running(WEB)) == before
        assert disk(world).problem is None

    play(script)


def test_boot_with_a_quorum_replaces_the_tasks_at_once():
    async def script(world):
        [(_, old)] = world.running(DB)
        await world.boot(world.home)
        await asyncio.sleep(0.5)
        assert world.truth.view.task(old).status.state is TaskState.FAILED
        await asyncio.sleep(3)
        assert services_at_home(world) == [DB, WEB]
        assert disk(world).problem is None

    play(script)


async def drain(world):
    node = world.truth.view.node(world.home)
    spec = replace(node.spec, availability=Availability.DRAIN.value)
    await world.managers[world.manager].operations.nodes.update(node.id, spec, node.version)


async def lock(world):
    config = world.truth.view.cluster().spec.encryption_config
    await world.update_cluster(encryption_config=replace(config, auto_lock_managers=True))


async def remove(world):
    await world.remove_node(world.home)


async def fill_disk_and_deploy(world):
    disk(world).write_error = OSError(errno.ENOSPC, "No space left on device")
    await world.owner.deploy(options=NO_CANARY)


@pytest.mark.parametrize("event", [drain, lock, remove, fill_disk_and_deploy])
def test_node_deletes_its_record_and_starts_nothing(event):
    async def script(world):
        assert len(disk(world).record.content.tasks) == 2
        await event(world)
        await until(lambda: disk(world).record is None)
        await world.boot_alone(world.home)
        assert services_at_home(world) == []

    play(script)


@pytest.mark.parametrize(
    ("is_changed", "days", "reason"),
    [
        (True, 0, "may be a copy"),
        (False, 8, "over 7 days ago"),
        (False, -1, "clock is earlier"),
    ],
)
def test_node_starts_nothing_until_its_machine_and_clock_are_right(is_changed, days, reason):
    async def script(world):
        host = world.hosts[world.home]
        await world.cut_power(world.home)
        host.disk.is_changed, host.wall_clock.offset = is_changed, timedelta(days=days)
        await world.boot_alone(world.home)
        assert reason in host.disk.problem.reason
        with pytest.raises(Conflict, match=reason):
            await host.agent.boot.start_for_owner(next(iter(host.assignments.tasks)))
        assert services_at_home(world) == []
        host.disk.is_changed, host.wall_clock.offset = False, timedelta()
        await asyncio.sleep(10)
        assert services_at_home(world) == [WEB]

    play(script)


@pytest.mark.parametrize(("has_manager", "started"), [(True, [WEB]), (False, [])])
def test_only_a_session_renews_the_record_of_an_idle_node(has_manager, started):
    async def script(world):
        if not has_manager:
            await world.cut_off(world.home)
            await asyncio.sleep(20)
        world.hosts[world.home].wall_clock.offset = timedelta(days=30)
        await asyncio.sleep(65)
        await world.boot_alone(world.home)
        assert services_at_home(world) == started

    play(script)


async def boot_after_a_restore(world):
    await world.cut_power(world.home)
    await asyncio.sleep(30)
    await world.restore_lost(world.home)
    await until(lambda: world.running(DB))
    await world.boot_alone(world.home)


async def boot_with_a_task_that_had_not_started(world):
    def is_preparing():
        if (agent := world.hosts[world.home].agent) is None:
            return False
        statuses = agent.worker.statuses()
        return any(
            task.service_name == DB
            and task.desired_state is TaskState.RUNNING
            and statuses[task.id].state is TaskState.PREPARING
            for task in agent.worker.assignments.tasks.values()
            if task.id in statuses
        )

    await world.boot(world.home)
    await until(is_preparing)
    await boot_after_a_restore(world)


@pytest.mark.parametrize(
    "script", [boot_after_a_restore, boot_with_a_task_that_had_not_started]
)
def test_database_that_was_restored_elsewhere_does_not_start(script):
    play(script)


@pytest.mark.parametrize(
    "script", [boot_after_a_restore, boot_with_a_task_that_had_not_started]
)
def test_boot_with_a_quorum_does_not_run_a_replaced_task_for_a_moment(script):
    async def with_quorum(world):
        world.boot_alone = world.boot
        await script(world)
        booted_at = len(world.trace)
        await asyncio.sleep(ALONE_SECONDS)
        events = [
            line for line in world.trace[booted_at:] if f"{world.home}: container" in line
        ]
        [(_, new)] = [(node, task) for node, task in world.running(WEB) if node == world.home]
        assert all(new in line for line in events if "started" in line)

    play(with_quorum)


def test_database_that_its_owner_started_stays_although_its_node_was_down():
    async def script(world):
        before = world.running(DB)
        await world.boot_alone(world.home)
        await world.docker_start(world.home)
        connected_at = len(world.trace)
        await world.reconnect(world.home)
        await asyncio.sleep(ALONE_SECONDS)
        assert world.running(DB) == before
        assert not any(
            f"container of {before[0][1]}" in line for line in world.trace[connected_at:]
        )

    play(script)


def test_owners_command_starts_a_second_writer_until_a_manager_answers():
    async def script(world):
        await boot_after_a_restore(world)
        await world.docker_start(world.home)
        assert len(world.running(DB)) == 2
        await world.reconnect(world.home)
        await asyncio.sleep(ALONE_SECONDS)
        assert DB not in services_at_home(world)

    play(script)


def test_check_finds_a_database_that_starts_by_itself(monkeypatch):
    monkeypatch.setattr(
        "manager.state.app_policies.local_restarts._may_run_twice", lambda *_: True
    )
    assert "second writer" in simulate(1, boot_after_a_restore).violations[0]


@pytest.mark.slow
def test_random_steps_find_a_database_that_starts_by_itself(monkeypatch):
    monkeypatch.setattr(
        "manager.state.app_policies.local_restarts._may_run_twice", lambda *_: True
    )
    violations = (found for seed in range(30) for found in simulate(seed).violations)
    assert "second writer" in next(violations)


def test_check_finds_a_first_start_without_a_manager(monkeypatch):
    make = TaskManager.__init__

    def without_wait(manager, *arguments, **keywords):
        make(manager, *arguments, **keywords | {"is_from_earlier_boot": False})

    monkeypatch.setattr(TaskManager, "__init__", without_wait)
    assert "second writer" in simulate(1, boot_with_a_task_that_had_not_started).violations[0]
