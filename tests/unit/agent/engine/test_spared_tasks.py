"""The member of a cluster keeps running while it is unhealthy, until the leader decides."""

import asyncio
import random
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec.structs import replace

from agent.engine.health.health_check import Health, ProbeResult
from agent.task import state_machine
from agent.task.manager import TaskManager
from shoal.model.assignment import Assignments
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.agent.engine.test_task_containers import TASK, Bench

CHECK_FAILED = Why.CHECK_FAILED().text
STOPPED_UNHEALTHY = Why.STOPPED_UNHEALTHY().text
UNHEALTHY = Why.UNHEALTHY().text


class Member:
    """A spared task under its task manager."""

    def __init__(self, bench, status):
        self.bench, self.container = bench, bench.container
        self.task = replace(TASK, is_spared=True)
        bench.controller._assignments = lambda: Assignments(tasks={TASK.id: self.task})
        self._reports = asyncio.Queue()
        self.manager = TaskManager(
            self.task,
            status,
            bench.controller,
            lambda _, status: self._reports.put_nowait(status),
            bench.process.clock,
            random.Random(1),
        )

    def probe(self, health, exit_code, seconds=10):
        at = self.container.state.started_at + timedelta(seconds=seconds)
        result = ProbeResult(start=at, end=at, exit_code=exit_code, output="")
        self.container.health = Health(status=health, log=(result,))
        self.container.notify_change()

    async def next_report(self):
        async with asyncio.timeout(10):
            status = await self._reports.get()
        return status.state, status.err


@asynccontextmanager
async def member(path, state, error=""):
    bench = Bench(path)
    async with bench.lifecycle, asyncio.TaskGroup() as group:
        await bench.controller.start()
        bench.container.health = Health()
        made = Member(bench, TaskStatus(state=state, err=error))
        managing = group.create_task(made.manager.run())
        yield made
        managing.cancel()


async def test_spared_task_reports_its_health_and_keeps_running(tmp_path):
    async with member(tmp_path, TaskState.RUNNING) as task:
        for health, code, error in (
            ("healthy", 1, CHECK_FAILED),
            ("unhealthy", 1, UNHEALTHY),
            ("healthy", 0, ""),
        ):
            task.probe(health, code)
            assert await task.next_report() == (TaskState.RUNNING, error)
        assert task.container.state.running


async def test_spared_task_may_start_unhealthy(tmp_path):
    async with member(tmp_path, TaskState.STARTING) as task:
        task.probe("unhealthy", 1)
        assert await task.next_report() == (TaskState.STARTING, UNHEALTHY)
        task.probe("healthy", 0)
        assert await task.next_report() == (TaskState.RUNNING, "")


async def test_task_that_may_start_slowly_is_stopped_only_after_it_was_healthy(tmp_path):
    async with member(tmp_path, TaskState.STARTING) as task:
        task.task = replace(TASK, may_start_slowly=True)
        task.probe("unhealthy", 1, seconds=3600)
        assert await task.next_report() == (TaskState.STARTING, Why.SLOW_START().text)
        task.probe("healthy", 0)
        assert await task.next_report() == (TaskState.RUNNING, "")
        task.probe("unhealthy", 1)
        assert await task.next_report() == (TaskState.FAILED, STOPPED_UNHEALTHY)


@pytest.mark.parametrize("cause", [Why.SLOW_START(), Why.NOT_LISTENING("80")])
def test_slow_start_ends_the_error_of_a_retried_start(cause):
    message = Why.WILL_RETRY(detail="busy").text
    retried = TaskStatus(state=TaskState.STARTING, message=message, err="busy")
    status = state_machine.with_delay(retried, cause.text, retried.timestamp)
    assert (status.message, status.err) == ("starting", cause.text)


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
async def test_task_that_is_no_longer_spared_fails_without_another_probe(tmp_path, state):
    async with member(tmp_path, state) as task:
        task.probe("unhealthy", 1)
        assert await task.next_report() == (state, UNHEALTHY)
        task.task = TASK
        assert await task.next_report() == (TaskState.FAILED, STOPPED_UNHEALTHY)
        assert not task.container.state.running
        allowed = task.bench.controller._slow_starts.allowed_seconds(TASK)
        assert allowed == (20 if state is TaskState.STARTING else 0)


async def test_task_stays_unhealthy_through_a_restart_of_its_agent(tmp_path):
    async with member(tmp_path, TaskState.RUNNING, UNHEALTHY) as task:
        for _ in range(10):
            await asyncio.sleep(0)
        task.probe("starting", 1)
        for _ in range(10):
            await asyncio.sleep(0)
        assert task.manager.status.err == UNHEALTHY
        task.probe("healthy", 0)
        assert await task.next_report() == (TaskState.RUNNING, "")


async def test_unhealthy_task_that_an_update_stops_has_failed(tmp_path):
    async with member(tmp_path, TaskState.STARTING) as task:
        task.probe("unhealthy", 1)
        await task.next_report()
        task.manager.update(replace(task.task, desired_state=TaskState.SHUTDOWN))
        assert await task.next_report() == (TaskState.FAILED, STOPPED_UNHEALTHY)


def test_health_is_reported_after_a_start_that_was_retried():
    retried = TaskStatus(
        state=TaskState.STARTING, message="will be tried again: busy", err="busy"
    )
    status = state_machine.with_delay(retried, UNHEALTHY, retried.timestamp)
    assert (status.message, status.err) == ("starting", UNHEALTHY)
