"""Manual commands on a task's container: it runs for its task, or not at all."""

import asyncio
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.disk.secrets_and_configs import SecretsAndConfigs
from agent.engine import task_containers
from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.engine import Engine
from agent.engine.events import EventBus
from agent.engine.files.data_watch import DataWatch
from agent.engine.lifecycle.background_tasks import BackgroundTasks
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.container_remove import ContainerRemover
from agent.engine.lifecycle.container_start import ContainerStarter
from agent.engine.lifecycle.retries import Retries
from agent.engine.restart_counts import RestartCounts
from agent.engine.tasks.controller import Credentials, EngineController
from agent.engine.tasks.slow_starts import SlowStarts
from agent.engine.tasks.task_images import ImagePuller
from agent.runtime.runtime import Exit, Runtime
from agent.runtime.task_controller import RuntimeFailure
from agent.task.manager import TaskManager
from shoal.common.clock import SystemClock
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.container import ContainerConfig, RestartPolicy
from shoal.model.errors import Conflict
from shoal.model.formats import signals
from shoal.model.ids import ServiceID, TaskID
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.containers import make_container, make_record
from tests.polling import until

TASK = AssignedTask(
    id=TaskID("t"), service_id=ServiceID("s"), service_name="web", name="web.1.t"
)


class Process:
    """A fake starter, runtime and background tasks for one container, without a process."""

    adopt: Callable[..., Awaitable[tuple[bool, Exit | None]]]
    """Set by a test of a new agent."""

    def __init__(self) -> None:
        self.clock = SystemClock()
        self.launched = 0
        self.fault: Exception | None = None
        self.may_start = asyncio.Event()
        self.may_start.set()
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.ended: asyncio.Future[Exit] = asyncio.Future()

    async def launch(self, container: Container) -> None:
        self.launched += 1
        self.ended = asyncio.Future()
        await self.may_start.wait()
        if self.fault is not None:
            container.change_state(status="exited", exit_code=127)
            raise self.fault
        container.change_state(status="running", started_at=self.clock.now())

    async def clean_up(self, container: Container) -> None:
        return

    async def kill(self, container: str, number: int) -> None:
        await self.may_end.wait()
        if not self.ended.done():
            code = 0 if number == signals.parse("TERM") else 128 + number
            self.ended.set_result(Exit(code=code, finished_at=self.clock.now()))

    async def wait(self, container: str) -> Exit:
        return await self.ended

    async def pids(self, container: str) -> tuple[int, ...]:
        return (os.getpid(),)

    def reset_health(self, container: Container) -> None:
        container.notify_change()

    @asynccontextmanager
    async def run_beside(self, container: Container) -> AsyncIterator[None]:
        yield


class NoDependencies:
    async def provide(self, task: AssignedTask) -> None:
        return

    async def remove(self, task: TaskID) -> None:
        return


class Bench:
    """A task's container, its lifecycle and its task controller."""

    def __init__(self, path: Path) -> None:
        self.runtime = self.process = Process()
        self.restarts = RestartCounts()
        self.has_manager = True
        self.execs = None  # the task has no hooks
        self.volumes = None  # and no mounts
        self.data_watch = Mock(DataWatch)
        self.registry = Registry(random.Random(1))
        self.lifecycle = Lifecycle(
            cast("Runtime", self.process),
            cast("ContainerStarter", self.process),
            cast("BackgroundTasks", self.process),
            cast("ContainerRemover", None),
            EventBus(self.process.clock),
            self.process.clock,
            cast("Retries", None),
        )
        record = make_record(
            name="web.1.t",
            config=ContainerConfig(labels={"com.docker.swarm.service.name": "web"}),
            owner="t",
        )
        self.container = make_container(path, record)
        self.registry.add(self.container)
        self.controller = self.controller_of(TASK, Assignments)

    def controller_of(self, task, assignments) -> EngineController:
        return EngineController(
            cast("Engine", self),
            Mock(ImagePuller, task_failed=lambda _: ()),
            Credentials(),
            cast("SecretsAndConfigs", NoDependencies()),
            task,
            assignments=assignments,
            slow_starts=SlowStarts(),
            has_manager=lambda: self.has_manager,
        )


@pytest.fixture
async def bench(tmp_path: Path) -> AsyncIterator[Bench]:
    made = Bench(tmp_path)
    async with made.lifecycle:
        yield made


async def test_manual_restart_does_not_end_the_task(bench: Bench) -> None:
    await bench.controller.start()
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(bench.controller.wait())
        await asyncio.sleep(0)
        await bench.lifecycle.restart(bench.container)
    assert waiting.result() is False, "it runs on"
    assert bench.container.state.running
    assert bench.process.launched == 2


async def test_running_task_status_reports_container_delay(bench: Bench) -> None:
    await bench.controller.start()
    clock, reports = bench.process.clock, asyncio.Queue[TaskStatus]()
    running = TaskStatus(state=TaskState.RUNNING, timestamp=clock.now(), message="started")
    manager = TaskManager(
        replace(TASK, desired_state=TaskState.RUNNING),
        replace(running, err="from before the agent's restart"),
        bench.controller,
        lambda _, status: reports.put_nowait(status),
        clock,
        random.Random(1),
    )
    async with asyncio.TaskGroup() as group:
        managing = group.create_task(manager.run())
        assert await reports.get() == running
        for reason in ("its log waits for plugin loki", ""):
            bench.container.set_delay("log", reason)
            assert await reports.get() == replace(running, err=reason)
        managing.cancel()


async def test_concurrent_restarts_do_not_end_the_task(bench: Bench) -> None:
    await bench.controller.start()
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(bench.controller.wait())
        await asyncio.sleep(0)
        for _ in range(3):
            group.create_task(bench.lifecycle.restart(bench.container))
    assert waiting.result() is False
    assert bench.container.state.running


async def test_task_shutdown_wins_over_manual_restart(
    bench: Bench,
) -> None:
    await bench.controller.start()
    bench.process.may_end.clear()
    async with asyncio.TaskGroup() as group:
        restarting = group.create_task(_refused(bench.lifecycle.restart(bench.container)))
        await until(lambda: bench.container.restarting_by_user, pause=0)
        stopping = group.create_task(bench.controller.shutdown())
        await asyncio.sleep(0)
        bench.process.may_end.set()
        await stopping
    assert "docker service update --force web" in restarting.result()
    assert not bench.container.state.running
    assert bench.process.launched == 1
    assert bench.restarts.read(()) == {}


async def test_stopped_task_container_cannot_be_started_manually(bench: Bench) -> None:
    with pytest.raises(Conflict, match="belongs to a task of the service web"):
        task_containers.check_start(bench.container)
    await bench.controller.start()
    task_containers.check_start(bench.container)  # it runs: there is nothing to start
    await bench.lifecycle.stop(bench.container)
    assert await bench.controller.wait() is True
    with pytest.raises(Conflict, match="docker service update --force web"):
        task_containers.check_start(bench.container)
    with pytest.raises(Conflict, match="docker service update --force web"):
        await bench.lifecycle.restart(bench.container)


async def test_failed_restart_fails_the_task(bench: Bench) -> None:
    await bench.controller.start()
    bench.process.fault = RuntimeFailure("exec: not found")
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(_refused(bench.controller.wait()))
        await asyncio.sleep(0)
        assert await _refused(bench.lifecycle.restart(bench.container)) == "exec: not found"
    assert waiting.result() == "task: non-zero exit (127)"
    await _refused(bench.controller.wait())
    assert bench.restarts.read(()) == {"web": 1}


@pytest.mark.parametrize(
    ("code", "facts", "cause"),
    [
        pytest.param(137, {}, ": out of memory", id="killed by the kernel"),
        pytest.param(1, {}, ": out of memory", id="exited after the kill of its worker"),
        pytest.param(3, {"survived_oom": True}, "", id="exited much later"),
        pytest.param(137, {"survived_oom": True}, "", id="killed much later"),
        pytest.param(137, None, "", id="killed by a user"),
    ],
)
async def test_task_names_oom_kill_only_if_that_ended_it(bench, code, facts, cause) -> None:
    await bench.controller.start()
    bench.container.change(stopped_by_hand=facts is None)
    now = bench.process.clock.now()
    ended = Exit(code=code, finished_at=now, oom_killed=True, **facts or {})
    bench.process.ended.set_result(ended)
    assert await _refused(bench.controller.wait()) == f"task: non-zero exit ({code}){cause}"
    assert bench.container.state.oom_killed


async def test_restart_policy_on_task_container_is_rejected(bench: Bench) -> None:
    task_containers.check_restart_policy(bench.container, RestartPolicy(name="no"))
    with pytest.raises(Conflict, match="--restart-condition any web"):
        task_containers.check_restart_policy(bench.container, RestartPolicy(name="always"))


async def test_shutdown_stops_container_that_is_still_starting(bench: Bench) -> None:
    """A task may be stopped while it starts; the caller of `start` is then cancelled."""
    bench.process.may_start.clear()
    async with asyncio.TaskGroup() as group:
        starting = group.create_task(bench.controller.start())
        await until(lambda: bench.process.launched, pause=0)
        starting.cancel()
        stopping = group.create_task(bench.controller.shutdown())
        await asyncio.sleep(0)
        bench.process.may_start.set()
        await stopping
    assert bench.container.state.status == "exited"


async def test_restart_completes_after_client_disconnects(bench: Bench) -> None:
    await bench.controller.start()
    bench.process.may_end.clear()
    async with asyncio.TaskGroup() as group:
        client = group.create_task(bench.lifecycle.restart(bench.container))
        await until(lambda: bench.container.restarting_by_user, pause=0)
        client.cancel()
    bench.process.may_end.set()
    while bench.container.restarting_by_user:
        await bench.container.next_change()
    assert bench.container.state.running
    assert bench.process.launched == 2


async def _refused(work: Coroutine[Any, Any, object]) -> str:
    try:
        await work
    except (Conflict, RuntimeFailure) as error:
        return str(error)
    return ""
