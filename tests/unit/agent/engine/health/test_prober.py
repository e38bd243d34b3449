"""How probe results are reported."""

import asyncio
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import pytest

from agent.engine.health.health_check import Health
from agent.engine.health.prober import ProbeOutage, Prober, Trial
from agent.runtime.runtime import ProbeNotRun
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import SystemClock
from shoal.model.container import HealthConfig
from shoal.model.errors import Conflict

pytestmark = pytest.mark.looptime

CONFIG = HealthConfig(test=("CMD", "check"), interval=10**9, timeout=50 * 10**6, retries=1)


class Runtime:
    """Gives every probe the same result."""

    def __init__(self, end: tuple[int, bytes] | Exception) -> None:
        self.end = end

    async def probe(
        self, container: str, process: Mapping[str, Any], timeout: float
    ) -> tuple[int, bytes]:
        if isinstance(self.end, Exception):
            raise self.end
        return self.end


async def process() -> Mapping[str, Any]:
    return {}


async def told(end: tuple[int, bytes] | Exception) -> tuple[int, str, str]:
    heard: asyncio.Queue[Health] = asyncio.Queue()

    prober = Prober(Runtime(end), SystemClock(), "web")
    started = datetime(2026, 1, 1, tzinfo=UTC)
    running = prober.run(CONFIG, process, started, heard.put_nowait, Health())
    async with asyncio.TaskGroup() as group:
        probing = group.create_task(running)
        health = await heard.get()
        probing.cancel()
    return health.log[0].exit_code, health.log[0].output, health.status


async def test_probe_result_sets_exit_code_output_and_status() -> None:
    late = "Health check exceeded timeout (50ms)"
    assert await told((0, b"fine\n")) == (0, "fine\n", "healthy")
    assert await told((-1, b"")) == (-1, late, "unhealthy")
    assert await told((-1, b"slow\n")) == (-1, f"{late}: slow\n", "unhealthy")
    assert await told(Conflict("it is paused")) == (-1, "it is paused", "unhealthy")


async def test_trial_probes_run_on_request_until_one_passes() -> None:
    runtime, trial = Runtime((1, b"no")), Trial()
    async with asyncio.TaskGroup() as group:
        group.create_task(
            Prober(runtime, SystemClock(), "web").run_trials(CONFIG, process, trial)
        )
        await asyncio.sleep(60)
        assert not trial.has_result.is_set()
        trial.wanted.set()
        await trial.has_result.wait()
        runtime.end = (0, b"yes")
        trial.wanted.set()
    assert trial.result is not None
    assert trial.result.output == "yes"


@pytest.mark.parametrize(
    "error", [OSError("no space"), RuntimeError("no thread"), ProbeNotRun("runc was killed")]
)
async def test_probe_that_the_host_cannot_run_is_repeated_and_does_not_count(error) -> None:
    runtime, outage, heard, clock = Runtime(error), ProbeOutage(), [], SystemClock()
    prober = Prober(runtime, clock, "web", outage=outage)
    async with alongside(prober.run(CONFIG, process, clock.now(), heard.append, Health())):
        await asyncio.sleep(5)
        assert not outage.is_lasting
        await asyncio.sleep(25)
        assert (heard, outage.is_lasting, outage.reason) == ([], True, str(error))
        runtime.end = (1, b"broken")
        await asyncio.sleep(6)
        assert (heard[0].status, outage.is_lasting) == ("unhealthy", False)
