"""The runtime tells an OOM kill that a container has outlived from one that has ended it."""

import asyncio
from datetime import timedelta

import pytest

from agent.runtime.oci.runtime import OciRuntime
from shoal.model.container import HostConfig
from tests.contract.test_runtime import Make, make, parent, program, pytestmark, rootfs, runtime
from tests.polling import until

__all__ = ["make", "parent", "program", "pytestmark", "rootfs", "runtime"]


@pytest.mark.slow
async def test_container_that_outlives_an_oom_kill_has_survived_it(
    runtime: OciRuntime, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.runtime.oci.runtime._DYING", timedelta())
    hog = "(x=$(yes | head -c 200000000)); exec sleep 600"
    _, bundle = make("sh", "-c", hog, host=HostConfig(memory=16 << 20))
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    await until(
        lambda: runtime.pids(bundle.id),
        lambda pids: len(pids) <= 1 and runtime.oom_kills(bundle.id),
        seconds=None,
    )
    await asyncio.sleep(0.05)  # the exit is dated by a file, whose time lags by up to 2 ticks
    await runtime.kill(bundle.id, 9)
    ended = await runtime.wait(bundle.id)
    assert (ended.code, ended.oom_killed, ended.survived_oom) == (137, True, True)
