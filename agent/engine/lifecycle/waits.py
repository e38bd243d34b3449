"""The waits around a container's stop and exit."""

import asyncio
import math

import structlog

from agent.engine.container import Container
from agent.engine.lifecycle.retries import reason_of
from agent.engine.lifecycle.run_resources import RELEASE_SECONDS
from agent.engine.lifecycle.signal_handling import why_overdue
from shoal.common.aio.stalls import awake_timeout
from shoal.model.errors import Conflict

_log = structlog.get_logger(__name__)

_KILL_SECONDS = 20.0


async def wait_for_start(container: Container) -> None:
    """Wait for any start in progress, so the container can be stopped after it.

    A copy through a one-off task holds the same lock, and is ended.
    """
    for copy in container.copies:
        if not copy.expired():
            copy.reschedule(asyncio.get_running_loop().time())
    if container.lock.locked() and container.state.status in ("created", "exited"):
        async with container.lock:
            return


async def wait_for_last_data(container: Container) -> None:
    while container.before_clean_up:
        try:
            async with awake_timeout(RELEASE_SECONDS):
                await container.before_clean_up.pop()()
        except Exception as error:  # noqa: BLE001 - the exit must be recorded
            _log.warning("last data not sent", container=container.id, reason=reason_of(error))


async def exits_within(
    container: Container, ended: asyncio.Future[int], seconds: float
) -> bool:
    """Wait out a grace period, which may be infinite; return whether the container exited."""
    container.overdue = None
    try:
        async with asyncio.timeout(None if seconds == math.inf else seconds):
            await asyncio.shield(ended)
    except TimeoutError:
        container.overdue = why_overdue(container) if seconds > 0 else None
        return False
    return True


async def wait_for_kill(container: Container, ended: asyncio.Future[int]) -> None:
    try:
        async with awake_timeout(_KILL_SECONDS):
            await asyncio.shield(ended)
    except TimeoutError as error:
        raise Conflict(
            f"container {container.id} did not exit within {_KILL_SECONDS:.0f} s of SIGKILL"
        ) from error
