"""An error of the agent neither ends a running task nor changes how a task has ended."""

import asyncio
import errno
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from agent.engine.health.health_check import Health
from agent.runtime.runtime import Exit
from agent.runtime.task_controller import OwnerEnded, RuntimeFailure
from agent.task import state_machine
from agent.task.manager import TaskManager
from shoal.common.aio.concurrent import alongside
from shoal.model.errors import Internal, Unavailable
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState, is_terminal
from shoal.model.stored_causes import Why
from tests.unit.agent.engine.test_grace_periods import TERM, in_virtual_time
from tests.unit.agent.engine.test_task_containers import TASK, Bench

FULL = OSError(errno.ENOSPC, "full")
ERRORS = [
    FULL,
    RuntimeError("no thread"),
    Internal("x"),
    Unavailable("x"),
    RuntimeFailure("x"),
    OwnerEnded("x"),
]


@asynccontextmanager
async def managed(bench: Bench) -> AsyncIterator[TaskManager]:
    def report(_: str, status: TaskStatus) -> None:
        assert not (is_terminal(status.state) and bench.container.state.running)

    bench.controller.progress = str
    clock = bench.process.clock
    status = state_machine.accepted(clock.now())
    manager = TaskManager(TASK, status, bench.controller, report, clock, random.Random(1))
    async with bench.lifecycle, alongside(manager.run()):
        await asyncio.sleep(5)
        yield manager


@pytest.mark.parametrize("error", ERRORS, ids=repr)
@in_virtual_time
async def test_errors_in_start_and_wait_leave_the_task_running(
    tmp_path: Path, error: Exception
) -> None:
    bench = Bench(tmp_path)
    bench.controller._check_owners = AsyncMock(side_effect=[error, None, error, None])
    async with managed(bench) as manager:
        assert bench.controller._check_owners.await_count == 4
        assert (manager.status.state, manager.status.err) == (TaskState.RUNNING, "")
        assert bench.container.state.running
        assert bench.process.launched == 1


@in_virtual_time
async def test_unhealthy_task_fails_only_when_its_stop_has_succeeded(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.controller._before_stop = AsyncMock(side_effect=[FULL, None])
    async with managed(bench) as manager:
        bench.container.health = Health(status="unhealthy")
        bench.container.notify_change()
        await asyncio.sleep(5)
        assert manager.status.state is TaskState.FAILED
        assert manager.status.err == Why.STOPPED_UNHEALTHY().text


@in_virtual_time
async def test_job_completes_although_its_secrets_are_not_removed(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.controller._secrets_and_configs.remove = AsyncMock(side_effect=FULL)
    async with managed(bench) as manager:
        await bench.process.kill(bench.container.id, TERM)
        await asyncio.sleep(1)
        assert manager.status.state is TaskState.COMPLETE


@pytest.mark.parametrize("signal", ["", "TERM", "INT"])
@in_virtual_time
async def test_exit_with_0_after_a_signal_of_a_user_is_reported_as_a_manual_stop(
    tmp_path: Path, signal: str
) -> None:
    bench = Bench(tmp_path)
    async with managed(bench) as manager:
        if signal:
            bench.process.kill = AsyncMock()
            await bench.lifecycle.kill(bench.container, signal)
        bench.process.ended.set_result(Exit(code=0, finished_at=bench.process.clock.now()))
        await asyncio.sleep(5)
        assert manager.status.state is TaskState.COMPLETE
        assert manager.status.message == (Why.STOPPED_BY_HAND().text if signal else "finished")
