"""When a container's background tasks, such as health checks, run."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from agent.engine.background_tasks import BackgroundTasks
from agent.engine.bundle_preparation import BundlePreparer
from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.engine.log_forwarding import LogForwarding
from agent.engine.records import State
from agent.logs.reader import LogReader
from agent.loops import LoopRunner, run_once
from agent.runtime.oci.process_spec import ExecRequest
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
