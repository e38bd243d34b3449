"""The agent's client and servers on the loopback interface of Traefik's container.

The agent uses it to query Traefik's state and metrics, hold requests, and serve HTTP-01
challenges and the maintenance page. No host or container can reach these ports.
"""

import asyncio
import contextlib
import errno
import os
import re
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from http import HTTPStatus

import aiohttp
from aiohttp import web

from agent.ingress.request_holding import HeldConnections
from agent.ingress.responder import responder
from agent.ingress.traefik_config import HOLD_PORT, VERSION_PATH
from shoal.common.linux.netns import in_namespace
from shoal.model.ingress.delivery import LOCAL_PORT, RESPONDER_PORT

_TIMEOUT = aiohttp.ClientTimeout(total=5.0)
_PLAIN = {"Accept-Encoding": "identity"}  # gzip would add a third to Traefik's CPU time
_OF_TRAEFIK = (errno.ECONNREFUSED, errno.ECONNRESET, errno.ETIMEDOUT, errno.ENETUNREACH)


class TraefikClient:
    """An HTTP client for a running Traefik."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    async def has_loaded(self, probe: str) -> bool:
        """Whether Traefik serves the probe route; False if it does not respond."""
        try:
            async with self._session.get(probe) as response:
                return response.status == HTTPStatus.IM_A_TEAPOT  # sent by `noop@internal`
        except aiohttp.ClientError, TimeoutError:
            return False

    async def status_of(self, path: str) -> int | None:
        """Return a response's status, however long it takes; None if the connection fails.

        The connection is not kept: a Traefik without free descriptors still serves old ones.
        """
        try:
            async with self._session.get(
                path, headers={"Connection": "close"}, timeout=aiohttp.ClientTimeout()
            ) as response:
                return response.status
        except aiohttp.ClientConnectorError as error:
            if error.errno not in _OF_TRAEFIK:  # the agent's own lack, as of descriptors
                raise
        except aiohttp.ClientError:
            pass
        return None

    async def version(self) -> tuple[int, int] | None:
        """Return the major and minor version; None for a build that does not know them."""
        async with self._session.get(VERSION_PATH) as response:
            found = re.search(r'"Version":\s*"v?(\d+)\.(\d+)', await response.text())
        return (int(found[1]), int(found[2])) if found else None


@contextlib.asynccontextmanager
async def open_loopback(
    netns: str, challenges: Callable[[], Mapping[str, str]], held: HeldConnections
) -> AsyncIterator[TraefikClient]:
    """Run the responder and the request-holding server in `netns` for the block."""
    async with contextlib.AsyncExitStack() as stack:
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, descriptor)
        listener = stack.enter_context(_new_socket(descriptor))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", RESPONDER_PORT))
        runner = responder(challenges)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.SockSite(runner, listener).start()
        holder = stack.enter_context(_new_socket(descriptor))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        holder.bind(("", HOLD_PORT))  # all of 127.0.0.0/8
        async with _session(descriptor) as session, asyncio.TaskGroup() as group:
            serving = held.serve(holder, partial(_new_socket, descriptor))
            holding = group.create_task(serving, name="held requests")
            yield TraefikClient(session)
            holding.cancel()


async def read_metrics(netns: str) -> str:
    """Return the metrics of the Traefik in a namespace, in Prometheus' text format.

    The caller limits the time.
    """
    async with (
        traefik_session(netns) as session,
        session.get("/metrics", headers=_PLAIN, timeout=aiohttp.ClientTimeout()) as response,
    ):
        response.raise_for_status()  # 404 if the user's flags have moved the metrics
        return await response.text(errors="replace")


@contextlib.asynccontextmanager
async def traefik_session(netns: str) -> AsyncIterator[aiohttp.ClientSession]:
    """Yield a client for the loopback entry point of the Traefik in a namespace."""
    descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
    try:
        async with _session(descriptor) as session:
            yield session
    finally:
        os.close(descriptor)


def _session(namespace: int) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        f"http://127.0.0.1:{LOCAL_PORT}",
        connector=aiohttp.TCPConnector(socket_factory=lambda _: _new_socket(namespace)),
        timeout=_TIMEOUT,
    )


def _new_socket(namespace: int, family: socket.AddressFamily = socket.AF_INET) -> socket.socket:
    with in_namespace(namespace):
        return socket.socket(family)
