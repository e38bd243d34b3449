"""Repeats a step that must not be lost to a short lack of memory, descriptors or threads."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from agent.loops import HOST_ERRORS
from shoal.common.aio.backoff import Backoff

_BACKOFF = Backoff(first=0.05, cap=5.0)
_log = structlog.get_logger(__name__)


async def despite_host_errors[T](what: str, step: Callable[[], Awaitable[T]]) -> T:
    """Repeat an idempotent step until the host lets it succeed."""
    delays = _BACKOFF.without_jitter()
    logged = ""
    while True:
        try:
            return await step()
        except HOST_ERRORS as error:
            if logged != repr(error):
                logged = repr(error)
                _log.warning("host error; trying again", step=what, reason=logged)
        await asyncio.sleep(next(delays))
