"""When a container's background tasks, such as health checks, run."""

import asyncio
import hashlib
from collections.abc import Mapping
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from agent.engine.bundle_preparation import BundlePreparer
from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.engine.health.health_check import Health
from agent.engine.lifecycle.background_tasks import BackgroundTasks
from agent.engine.logging.forwarding import LogForwarding
from agent.engine.records import State
from agent.logs.reader import LogReader
from agent.loops import LoopRunner, run_once
from agent.runtime.oci.spec.process_spec import ExecRequest
from agent.runtime.runtime import Runtime
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.linux.inotify import Inotify
from shoal.model.container import ContainerConfig, HealthConfig
from tests.containers import make_container, make_plugins, make_record
from tests.polling import until

pytestmark = pytest.mark.looptime

SECOND = 10**9


class Frozen:
    """A runtime whose probes time out while the container is paused."""

    def __init__(self) -> None:
        self.container: Container | None = None
        self.probes = 0
        self.plugin_mounts = self

    def needs_watching(self, container: Container) -> bool:
        return False

    async def exec_process(
        self, container: Container, request: ExecRequest, user: str
    ) -> Mapping[str, Any]:
        self.container = container
        return {}

    async def probe(
        self, container: str, process: Mapping[str, Any], timeout: float
    ) -> tuple[int, bytes]:
        self.probes += 1
        assert self.container is not None
        await asyncio.sleep(0.5)
        return (-1, b"") if self.container.state.status == "paused" else (0, b"")


async def test_a_paused_container_is_not_probed(tmp_path: Path) -> None:
    clock, fake = SystemClock(), Frozen()
    check = HealthConfig(test=("CMD", "check"), interval=SECOND, timeout=SECOND, retries=1)
    record = make_record(
        config=ContainerConfig(healthcheck=check),
        state=State(status="running", started_at=clock.now()),
    )
    container = make_container(tmp_path, record)
    watches = Inotify()
    events = EventBus(clock)
    background_tasks = BackgroundTasks(
        cast("Runtime", fake),
        cast("BundlePreparer", fake),
        events,
        clock,
        watches,
        LogForwarding(LogReader(watches), make_plugins(tmp_path), run_once),
        Volumes(tmp_path / "volumes", clock),
        run_once,
    )
    background_tasks.reset_health(container)
    async with background_tasks.run_beside(container):
        await asyncio.sleep(2)
        assert container.health is not None
        assert container.health.status == "healthy"
        actions = [event.action for event in events.past()]
        assert actions[:4] == [
            *("exec_create: check", "exec_start: check", "exec_die"),
            "health_status: healthy",
        ]
        await asyncio.sleep(0.75)  # in the middle of the next probe
        container.change_state(status="paused")
        probes = fake.probes
        await asyncio.sleep(60)
        assert container.health.status == "healthy"
        assert fake.probes == probes
        container.change_state(status="running")
        await asyncio.sleep(2)
        assert fake.probes > probes


async def test_watch_of_plugin_mounts_starts_again_after_an_error(tmp_path: Path) -> None:
    clock, watches, preparer = SystemClock(), Inotify(), Mock()
    watch = preparer.plugin_mounts.watch = AsyncMock(side_effect=[OSError("no fork"), None])
    run = LoopRunner(tmp_path).run
    background_tasks = BackgroundTasks(
        Mock(),
        preparer,
        EventBus(clock),
        clock,
        watches,
        LogForwarding(LogReader(watches), make_plugins(tmp_path), run),
        Volumes(tmp_path / "volumes", clock),
        run,
    )
    async with background_tasks.run_beside(make_container(tmp_path, make_record())):
        await until(lambda: watch.await_count == 2)


def checked_host(directory: Path, runtime: Mock) -> BackgroundTasks:
    clock, watches = SystemClock(), Inotify()
    forwarding = LogForwarding(LogReader(watches), make_plugins(directory), run_once)
    volumes = Volumes(directory / "volumes", clock)
    preparer = cast("BundlePreparer", Frozen())
    return BackgroundTasks(
        runtime, preparer, EventBus(clock), clock, watches, forwarding, volumes, run_once
    )


def checked_container(directory: Path, number: int, age: float, owner: str = "") -> Container:
    check = HealthConfig(test=("CMD", "check"), interval=30 * SECOND, retries=2)
    state = State(status="running", started_at=SystemClock().now() - timedelta(seconds=age))
    identity = hashlib.sha256(bytes([number])).hexdigest()
    config = ContainerConfig(healthcheck=check)
    container = make_container(
        directory, make_record(identity, config=config, state=state, owner=owner)
    )
    container.health = Health()
    return container


async def probe_times(directory: Path, age: float, owner: str) -> list[list[float]]:
    """Return when each of 36 containers is probed after the start of an agent."""
    loop, times = asyncio.get_running_loop(), dict[str, list[float]]()

    async def probe(container: str, *_: object) -> tuple[int, bytes]:
        times.setdefault(container, []).append(round(loop.time() - began, 3))
        return 0, b""

    began, tasks = loop.time(), checked_host(directory, Mock(probe=probe))
    async with AsyncExitStack() as stack:
        for number in range(36):
            container = checked_container(directory, number, age, owner)
            await stack.enter_async_context(tasks.run_beside(container))
        await asyncio.sleep(61)
    return list(times.values())


@pytest.mark.parametrize(("owner", "pause"), [("", 30), ("task", 5)])
async def test_adopted_containers_take_turns_and_are_not_probed_later(tmp_path, owner, pause):
    times = await probe_times(tmp_path, 3600, owner)
    assert len(times) == 36
    assert max(first for first, *_ in times) <= pause
    assert {round(own[-1] - own[-2]) for own in times} == {30}
    moments = [moment for own in times for moment in own]
    assert max(sum(0 <= other - at < 0.1 for other in moments) for at in moments) <= 36 / 4


@pytest.mark.parametrize("owner", ["", "task"])
async def test_taking_turns_makes_no_adopted_container_unhealthy_sooner(tmp_path, owner):
    tasks = checked_host(tmp_path, Mock(probe=AsyncMock(return_value=(1, b""))))
    containers = [checked_container(tmp_path, number, 3600, owner) for number in range(8)]
    async with AsyncExitStack() as stack:
        for container in containers:
            await stack.enter_async_context(tasks.run_beside(container))
        for seconds, status in ((59, "starting"), (2, "unhealthy")):
            await asyncio.sleep(seconds)
            assert {c.health and c.health.status for c in containers} == {status}


@pytest.mark.parametrize("age", [0, 20])
async def test_young_container_is_not_probed_before_its_interval(tmp_path, age):
    assert {own[0] for own in await probe_times(tmp_path, age, "")} == {30}


async def test_probe_wakes_waiters_unless_it_only_passes_again(tmp_path: Path) -> None:
    codes = (0, 0, 1, 0, 0, 1, 1)
    tasks = checked_host(tmp_path, Mock(probe=AsyncMock(side_effect=[(c, b"") for c in codes])))
    container, woken = checked_container(tmp_path, 0, 0), []
    async with tasks.run_beside(container):
        await asyncio.sleep(1)
        for _ in codes:
            changed = container.change_event
            await asyncio.sleep(30)
            woken.append(changed.is_set())
    assert woken == [True, False, True, True, False, True, True]
    assert container.health is not None
    assert tuple(probe.exit_code for probe in container.health.log) == codes[-5:]
