"""A stopping task waits until no node sends it requests, up to a timeout."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.task import state_machine
from agent.task.manager import DRAIN_SECONDS, TaskManager
from shoal.common.clock import SystemClock
from shoal.model.assignment import AssignedTask
from shoal.model.ids import ServiceID, TaskID
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.doubles.fake_controller import Behaviour, FakeHost
from tests.polling import until

pytestmark = pytest.mark.looptime

TASK = AssignedTask(
    id=TaskID("t"), service_id=ServiceID("s"), service_name="web", name="web.1.t"
)
STOPPING = replace(TASK, desired_state=TaskState.SHUTDOWN)


class Running:
    """A running task manager, and the times at which its task reached each state."""

    def __init__(self, behaviour: Behaviour | None = None) -> None:
        clock = SystemClock()
        self.at: dict[TaskState, float] = {}
        self.said: list[tuple[float, str]] = []
        self.manager = TaskManager(
            TASK,
            state_machine.accepted(clock.now()),
            FakeHost(clock, lambda _: behaviour or Behaviour()).make(TASK),
            self._report,
            clock,
            random.Random(1),
        )

    def _report(self, task: TaskID, status: TaskStatus) -> None:
        now = asyncio.get_running_loop().time()
        self.at.setdefault(status.state, now)
        self.said.append((round(now - self.at[TaskState.PREPARING]), status.message))

    async def reach(self, state: TaskState) -> float:
        await until(lambda: self.at, lambda reached: state in reached, 60, pause=0.01)
        return self.at[state]


@asynccontextmanager
async def at_work(behaviour: Behaviour | None = None) -> AsyncIterator[Running]:
    made = Running(behaviour)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(made.manager.run())
        yield made
        task.cancel()


@pytest.fixture
async def running() -> AsyncIterator[Running]:
    async with at_work() as made:
        yield made


async def test_drained_task_stops_immediately(running: Running) -> None:
    begun = await running.reach(TaskState.RUNNING)
    running.manager.update(replace(STOPPING, drained=True))
    assert await running.reach(TaskState.SHUTDOWN) - begun < 0.1


async def test_undrained_task_stops_once_drained(running: Running) -> None:
    begun = await running.reach(TaskState.RUNNING)
    running.manager.update(STOPPING)
    await asyncio.sleep(1)
    assert TaskState.SHUTDOWN not in running.at
    running.manager.update(replace(STOPPING, drained=True))
    assert 1 <= await running.reach(TaskState.SHUTDOWN) - begun < 1.1


async def test_undrained_task_stops_after_drain_timeout(running: Running) -> None:
    begun = await running.reach(TaskState.RUNNING)
    running.manager.update(STOPPING)
    waited = await running.reach(TaskState.SHUTDOWN) - begun
    assert DRAIN_SECONDS <= waited < DRAIN_SECONDS + 0.1


async def test_a_routed_task_waits_for_a_slow_traefik(running: Running) -> None:
    begun = await running.reach(TaskState.RUNNING)
    running.manager.update(replace(STOPPING, routed=True))
    await asyncio.sleep(20)
    running.manager.update(replace(STOPPING, routed=True, drained=True))
    assert await running.reach(TaskState.SHUTDOWN) - begun == pytest.approx(20, abs=0.1)


async def test_task_not_yet_running_stops_without_draining(running: Running) -> None:
    begun = await running.reach(TaskState.PREPARING)
    running.manager.update(STOPPING)
    assert await running.reach(TaskState.SHUTDOWN) - begun < 0.1


async def test_unchanged_assignment_does_not_wake_the_task(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    await running.reach(TaskState.RUNNING)
    await asyncio.sleep(1)
    monkeypatch.setattr(state_machine, "step", step := Mock(wraps=state_machine.step))
    running.manager.update(TASK)
    await asyncio.sleep(1)
    step.assert_not_called()


async def test_pull_progress_is_reported_every_minute() -> None:
    async with at_work(Behaviour(prepare=400, progress_seconds=150)) as running:
        await asyncio.sleep(401)
    assert running.said == [
        (0, "preparing"),
        (60, "preparing: 60 MB"),
        (120, "preparing: 120 MB"),
        (180, "preparing: 150 MB"),
        (400, "prepared"),
        (400, "starting"),
        (400, "started"),
    ]
