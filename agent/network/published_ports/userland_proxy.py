"""Userland proxy for published ports that nftables rules cannot serve.

It serves two cases: `[::1]`, which replies from another interface cannot reach, and IPv6
clients of IPv4-only containers. The sockets that reserve the ports accept the connections, and
the proxy copies the data to the port's backend: TCP and SCTP here, UDP in `udp_proxy`. The
rules redirect all other traffic before it gets here. While the rules are missing, connections
are reset and datagrams are lost.
"""

import asyncio
import contextlib
import select
import socket
import struct
from collections.abc import Callable, Iterator

from agent.network.desired_state import Protocol
from agent.network.published_ports.backend_connection import (
    OpenBackend,
    RequestedPort,
    connect_backend,
)
from agent.network.published_ports.udp_proxy import UdpProxy

_CHUNK = 65536
_RESET = struct.pack("ii", 1, 0)


class Listeners:
    """The proxy's listening sockets: changed by the network thread, read by the event loop."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._sockets: dict[int, tuple[Protocol, socket.socket]] = {}

    def fileno(self) -> int:
        """Return a descriptor that is readable when a connection or datagram is pending."""
        return self._epoll.fileno()

    def add(self, protocol: Protocol, listening: socket.socket) -> None:
        """Serve a socket from now on, until it is closed."""
        listening.setblocking(False)
        self._sockets[listening.fileno()] = (protocol, listening)
        self._epoll.register(listening.fileno(), select.EPOLLIN)

    def discard(self, listening: socket.socket) -> None:
        """Remove a socket, if registered, before it is closed."""
        if self._sockets.pop(listening.fileno(), None) is not None:
            self._epoll.unregister(listening.fileno())

    def ready(self) -> Iterator[tuple[Protocol, socket.socket]]:
        """Yield the readable sockets."""
        for fileno, _ in self._epoll.poll(0):
            known = self._sockets.get(fileno)
            if known is not None:
                yield known

    def close(self) -> None:
        self._sockets.clear()
        self._epoll.close()


class UserlandProxy:
    """Copies data between clients of the listening sockets and the ports' backends."""

    def __init__(self, listeners: Listeners, open_backend: OpenBackend) -> None:
        self._listeners = listeners
        self._open_backend = open_backend
        self._udp_proxy = UdpProxy(open_backend)

    async def run(self) -> None:
        """Serve until cancelled, in the owner's TaskGroup."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as group:
            fileno = self._listeners.fileno()
            loop.add_reader(fileno, self._accept_ready, group)
            try:
                await asyncio.Event().wait()
            finally:
                loop.remove_reader(fileno)

    def _accept_ready(self, group: asyncio.TaskGroup) -> None:
        """Accept one connection of each ready listener, and read some datagrams."""
        for protocol, listening in self._listeners.ready():
            with contextlib.suppress(OSError):  # the client or the listener is gone
                if protocol == "udp":
                    self._udp_proxy.receive(listening, group)
                    continue
                accepted = listening.accept()[0]
                if accepted.family == socket.AF_INET6:
                    group.create_task(self._serve(protocol, accepted))
                else:  # IPv4 only gets here while the rules are missing
                    _reset(accepted)

    async def _serve(self, protocol: Protocol, client: socket.socket) -> None:
        client.setblocking(False)
        try:
            address, port = client.getsockname()[:2]
            backend = await connect_backend(
                self._open_backend, RequestedPort(protocol, address, port)
            )
        except BaseException:
            _reset(client)
            raise
        if backend is None:
            _reset(client)
            return
        await relay(client, backend)


async def relay(
    client: socket.socket, backend: socket.socket, on_answer: Callable[[], None] | None = None
) -> None:
    """Relay until EOF and close both sockets; call `on_answer` when the backend sends."""
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(_copy(client, backend))
            group.create_task(_copy(backend, client, on_answer))
    except* OSError:
        _reset(backend)
        _reset(client)
    finally:
        backend.close()
        client.close()


async def _copy(
    source: socket.socket, sink: socket.socket, on_data: Callable[[], None] | None = None
) -> None:
    """Copy one direction until its end; SCTP messages stay separate."""
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(source, _CHUNK):
        if on_data is not None:
            on_data()
        await loop.sock_sendall(sink, data)
    with contextlib.suppress(OSError):  # the connection is already closed
        sink.shutdown(socket.SHUT_WR)


def _reset(accepted: socket.socket) -> None:
    with contextlib.suppress(OSError):
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    accepted.close()
