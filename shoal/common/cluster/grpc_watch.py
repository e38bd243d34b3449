"""Ends a daemon whose gRPC library has stopped, so that the supervisor starts it again.

If the library loses one wake-up of its threads, none of its calls completes any more, while the
event loop runs on. It cannot be started again within the process.
"""

import asyncio
import os
from typing import NoReturn

import grpc
import structlog

from shoal.common.aio.stalls import awake_timeout
from shoal.common.cluster.rpc import unconnected_channel

_log = structlog.get_logger(__name__)

_PAUSE_SECONDS = 5.0
_HUNG_SECONDS = 20.0


async def watch_grpc() -> NoReturn:
    """Check the library until cancelled. That needs no connection, thread or descriptor."""
    async with unconnected_channel() as channel:
        while True:
            await asyncio.sleep(_PAUSE_SECONDS)
            if not await _completes_a_call(channel):
                _log.error("gRPC has stopped completing calls, so this daemon restarts")
                os._exit(1)  # an orderly stop would wait for gRPC


async def _completes_a_call(channel: grpc.aio.Channel) -> bool:
    try:
        async with awake_timeout(_HUNG_SECONDS):
            await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)
    except TimeoutError:
        return False
    return True
