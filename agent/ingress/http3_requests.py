"""Lets the HTTP/3 requests of a Traefik that is about to stop finish.

The kernel knows no QUIC connections, and Traefik closes them at its stop signal without
waiting. But it keeps a connection to a backend only for a moment after a request, so one that
lasts has a request in progress. Traefik cannot ask HTTP/3 clients to leave, so a busy one would
keep it for ever: the wait has a limit.
"""

import asyncio
from collections.abc import Callable, Iterable

import structlog

from agent.ingress.traefik_config import HOLD_PORT
from agent.network.connections.tcp_activity import Connection
from agent.network.proxy_access import Backends
from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

LIMIT_SECONDS = 600.0
_POLL_SECONDS = 1.0
"""Longer than a connection to a backend stays idle, as after a health check."""


async def wait_for_requests(
    connections: Callable[[], Iterable[Connection]], backends: Callable[[], Backends]
) -> None:
    """Wait until no connection to a backend lasts. Call it once TCP has no clients left."""
    deadline = monotonic() + LIMIT_SECONDS
    earlier = await _requests(connections, backends())
    while earlier and monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)
        present = await _requests(connections, backends())
        if earlier.isdisjoint(present):
            await asyncio.sleep(_POLL_SECONDS)  # the end of a response may be on its way
            return
        earlier = present


async def _requests(
    connections: Callable[[], Iterable[Connection]], backends: Backends
) -> set[object]:
    try:
        found = await asyncio.to_thread(connections)
    except OSError as error:  # Traefik has exited, or the kernel has no sock_diag
        _log.debug("HTTP/3 requests not recognized", reason=str(error))
        return set()
    return {
        connection.key
        for connection in found
        if (str(connection.peer), connection.peer_port) in backends
        or (connection.peer.is_loopback and connection.peer_port == HOLD_PORT)
    }
