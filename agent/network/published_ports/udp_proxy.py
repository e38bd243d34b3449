"""Userland proxy for UDP: forwards each client's datagrams through a separate socket.

Replies come from the address that the client sent to. A flow starts with a client's first
datagram. It ends after 90 s of inactivity, or when the port is no longer published. Datagrams
over the limits are dropped.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable
from typing import NamedTuple

import structlog

from agent.network.published_ports.backend_connection import (
    OpenBackend,
    RequestedPort,
    connect_backend,
)
from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

_IDLE_SECONDS = 90.0
_MAX_FLOWS = 1000
_MAX_WAITING = 64
_MAX_BYTES = 65536
_OnTraffic = Callable[[], None]
_PACKET_INFO = struct.Struct("=16sI")
"""`in6_pktinfo`: an address of this host and the index of an interface."""


class _FlowKey(NamedTuple):
    listening: socket.socket
    client: tuple[str, int, int, int]
    info: bytes


def enable_packet_info(listening: socket.socket) -> None:
    """Make an IPv6 socket report which address a datagram was sent to."""
    listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)


class UdpProxy:
    """The UDP flows of one host."""

    def __init__(self, open_backend: OpenBackend) -> None:
        self._open_backend = open_backend
        self._flows: dict[_FlowKey, asyncio.Queue[bytes]] = {}

    def receive(self, listening: socket.socket, group: asyncio.TaskGroup) -> None:
        """Read a batch of datagrams, starting a task in `group` for each new flow.

        Raises:
            OSError: no datagram is left, or the socket is closed.
        """
        for _ in range(_MAX_WAITING):
            data, ancillary, _, client = listening.recvmsg(
                _MAX_BYTES, socket.CMSG_SPACE(_PACKET_INFO.size)
            )
            key = _FlowKey(listening, client, ancillary[0][2] if ancillary else b"")
            queue = self._flows.get(key)
            if queue is None and key.info and len(self._flows) < _MAX_FLOWS:
                queue = self._flows[key] = asyncio.Queue(_MAX_WAITING)
                group.create_task(self._serve(key, queue))
            if queue is not None:
                with contextlib.suppress(asyncio.QueueFull):
                    queue.put_nowait(data)

    async def _serve(self, key: _FlowKey, queue: asyncio.Queue[bytes]) -> None:
        try:
            address = socket.inet_ntop(socket.AF_INET6, _PACKET_INFO.unpack(key.info)[0])
            port = key.listening.getsockname()[1]
            backend = await connect_backend(
                self._open_backend, RequestedPort("udp", address, port)
            )
            if backend is not None:
                with backend:
                    await _relay(key, queue, backend)
        except* OSError as gone:  # no backend responds, or the port is no longer published
            _log.debug("UDP flow ended", port=key.client[1], reason=str(gone))
        finally:
            del self._flows[key]


async def _relay(key: _FlowKey, queue: asyncio.Queue[bytes], backend: socket.socket) -> None:
    """Forward datagrams both ways until the idle timeout."""

    def on_traffic() -> None:
        idle_timeout.reschedule(monotonic() + _IDLE_SECONDS)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_IDLE_SECONDS) as idle_timeout, asyncio.TaskGroup() as group:
            group.create_task(_to_backend(queue, backend, on_traffic))
            group.create_task(_to_client(key, backend, on_traffic))


async def _to_backend(
    queue: asyncio.Queue[bytes], backend: socket.socket, on_traffic: _OnTraffic
) -> None:
    while True:
        backend.send(await queue.get())
        on_traffic()


async def _to_client(key: _FlowKey, backend: socket.socket, on_traffic: _OnTraffic) -> None:
    loop = asyncio.get_running_loop()
    source = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, key.info)]
    while True:
        data = await loop.sock_recv(backend, _MAX_BYTES)
        on_traffic()
        key.listening.sendmsg([data], source, 0, key.client)
