"""Timeouts and cancellation for hung mounts, in virtual time."""

import asyncio

import pytest

from agent.task_delays import cancel_waits, mount_deadline, reporting_delays
from shoal.model.errors import Unavailable

pytestmark = pytest.mark.looptime


async def touch(seconds: float, *mounts: str) -> None:
    async with mount_deadline(mounts):
        await asyncio.sleep(seconds)


async def test_only_remote_mount_reports_delay_and_times_out() -> None:
    reasons: list[str] = []
    with reporting_delays(reasons.append):
        await touch(1000)
        with pytest.raises(Unavailable, match="the mount of /nas did not respond within 120 s"):
            await touch(1000, "/nas")
    assert reasons == ["waits for the mount of /nas", ""]


async def test_shutdown_cancels_hung_mount_waits_once_no_task_is_listening() -> None:
    async with asyncio.TaskGroup() as group:
        quick, hung = (group.create_task(touch(seconds, "/nas")) for seconds in (0.1, 1000))
        with reporting_delays(list[str]().append):
            step = group.create_task(touch(1000, "/nas"))
            cancel_waits()
            await asyncio.sleep(1)
            assert (quick.cancelled(), hung.cancelled(), step.done()) == (False, True, False)
    assert step.cancelled()
