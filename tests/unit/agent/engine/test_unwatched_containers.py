"""Containers whose conmon has died, or whose health checks the host cannot run."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from agent.engine.records import State
from agent.engine.unwatched_containers import report_unwatched
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import SystemClock, monotonic
from shoal.common.host.host_problems import HostProblems
from tests.containers import make_container, make_record
from tests.unit.agent.engine.test_task_containers import TASK, Bench

pytestmark = pytest.mark.looptime


async def test_problems_end_with_their_cause_also_after_an_agent_restart(tmp_path):
    clock, problems = SystemClock(), HostProblems(tmp_path)
    record = make_record(name="web", state=State(status="running", started_at=clock.now()))
    container = make_container(tmp_path, record)

    async def titles(*, lost):
        runtime = SimpleNamespace(has_lost_monitor=lambda _: lost)
        async with alongside(report_unwatched([container], runtime, problems)):
            await asyncio.sleep(30)
        return [problem.title for problem in problems.all()]

    assert await titles(lost=True) == ["The output of container web is no longer logged"]
    container.change_state(started_at=clock.now())
    container.probe_outage.attempts, container.probe_outage.since = 2, monotonic()
    assert await titles(lost=False) == ["Health checks cannot run"]
    container.probe_outage.attempts = 0
    assert await titles(lost=False) == []


@pytest.mark.parametrize(
    ("condition", "runs_on"),
    [("any", False), ("on-failure", False), ("none", True), ("", True)],
)
async def test_task_without_conmon_stops_only_if_it_is_replaced(tmp_path, condition, runs_on):
    bench = Bench(tmp_path)
    bench.controller._task = replace(TASK, restart_condition=condition)

    async def wait():
        with suppress(RuntimeFailure):
            await bench.controller.wait()

    async with bench.lifecycle:
        await bench.controller.start()
        async with alongside(wait()):
            await asyncio.sleep(1)
            bench.container.note_lost_monitor()
            await asyncio.sleep(30)
        assert bench.container.state.running == runs_on
