"""Waits for mounts that hang, in virtual time."""

import asyncio

import pytest

from agent.task_delays import cancel_waits, mount_deadline, reporting_delays
from shoal.model.errors import Unavailable

pytestmark = pytest.mark.looptime


async def touch(seconds: float, *mounts: str) -> None:
    async with mount_deadline(mounts):
        await asyncio.sleep(seconds)


async def test_only_a_remote_mount_has_a_reason_and_a_deadline() -> None:
    reasons: list[str] = []
    with reporting_delays(reasons.append):
        await touch(1000)
        with pytest.raises(Unavailable, match="the mount of /nas did not respond within 120 s"):
            await touch(1000, "/nas")
    assert reasons == ["waits for the mount of /nas", ""]


async def test_the_stop_cancels_waits_that_last_once_no_task_listens() -> None:
    async with asyncio.TaskGroup() as group:
        quick, hung = (group.create_task(touch(each, "/nas")) for each in (0.1, 1000))
        with reporting_delays(list[str]().append):
            step = group.create_task(touch(1000, "/nas"))
            cancel_waits()
            await asyncio.sleep(1)
            assert (quick.cancelled(), hung.cancelled(), step.done()) == (False, True, False)
    assert step.cancelled()
