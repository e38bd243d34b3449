"""The response of a job that a manager has requested."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from shoal.common.aio.concurrent import alongside
from shoal.common.aio.waiting import wait_for_event
from shoal.common.engine_http.call import Stream
from shoal.model.backups.volume_jobs import HEARTBEAT_SECONDS


@asynccontextmanager
async def heartbeats(
    stream: Stream, event: Callable[[], object], changed: asyncio.Event
) -> AsyncIterator[None]:
    """Send `event()` at each change, and regularly: each side notices if the other is gone."""

    async def send() -> None:
        while True:
            changed.clear()
            await stream.json(event())
            await wait_for_event(changed, HEARTBEAT_SECONDS)

    async with alongside(send()):
        yield
