"""Stop a task's container without losing requests. Used by `controller`.

By now no host sends it new connections (`agent.task.manager` has waited for that). Open
connections get up to half of the stop grace period to end. Then its `pre_stop` hooks run, and
it gets its stop signal and the whole grace period.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from agent.engine.container import Container
from agent.engine.grace_periods import grace_period
from agent.engine.lifecycle import Lifecycle
from agent.network.inbound_connections import count_inbound
from shoal.model.defaults import DRAIN_FRACTION

_FIRST_POLL_SECONDS, _LAST_POLL_SECONDS = 0.05, 5.0


async def stop(
    lifecycle: Lifecycle, container: Container, pre_stop: Callable[[], Awaitable[None]]
) -> None:
    """Stop the container when its connections have ended or their time is over. Idempotent."""
    deadline = asyncio.get_running_loop().time() + grace_period(container) * DRAIN_FRACTION
    await wait_for_connections(container, deadline)
    await pre_stop()
    await lifecycle.stop(container)


async def wait_for_connections(container: Container, deadline: float) -> None:
    """Wait until nobody is connected to the container, or until the loop's time is over."""
    loop, pause = asyncio.get_running_loop(), _FIRST_POLL_SECONDS
    while container.state.running and container.record.endpoint is not None:
        if await asyncio.to_thread(_inbound, container.state.pid) == 0:
            return
        if loop.time() >= deadline:
            return
        await asyncio.sleep(min(pause, deadline - loop.time()))
        pause = min(pause * 1.03, _LAST_POLL_SECONDS)  # Traefik may wait for days


def _inbound(pid: int) -> int:
    """Count the connections into a process's network namespace; 0 if the process has ended."""
    try:
        return count_inbound(
            Path(f"/proc/{pid}/net/{kind}").read_text() for kind in ("tcp", "tcp6")
        )
    except OSError:
        return 0
